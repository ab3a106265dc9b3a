package worker;

import static java.nio.charset.StandardCharsets.US_ASCII;

import io.grpc.Grpc;
import io.grpc.InsecureChannelCredentials;
import io.grpc.ManagedChannel;
import io.grpc.TlsChannelCredentials;
import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.io.InputStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.regex.MatchResult;
import java.util.regex.Pattern;

/** Connects to a node with the cluster's secret. */
final class Secret {
  private Secret() {}

  /** Opens a channel with the secret in RAFT_TLS_SECRET_FILE, or plaintext if that is not set. */
  static ManagedChannel channelFromEnvironment(String address) throws IOException {
    String file = System.getenv("RAFT_TLS_SECRET_FILE");
    if (file == null) {
      return Grpc.newChannelBuilder(address, InsecureChannelCredentials.create()).build();
    }
    // Java rejects a key among certificates, so this separates them.
    List<String> certificates = blocks(file, "CERTIFICATE");
    List<String> keys = blocks(file, "PRIVATE KEY");
    // During a rotation, the file has two secrets. This presents the first, and trusts both.
    var tls =
        TlsChannelCredentials.newBuilder()
            .keyManager(stream(certificates.getFirst()), stream(keys.getFirst()))
            .trustManager(stream(String.join("\n", certificates)))
            .build();
    return Grpc.newChannelBuilder(address, tls).overrideAuthority("pyraft-lite.invalid").build();
  }

  private static List<String> blocks(String file, String label) throws IOException {
    var pattern = Pattern.compile("(?s)-----BEGIN %1$s-----.*?-----END %1$s-----".formatted(label));
    var found =
        pattern.matcher(Files.readString(Path.of(file))).results().map(MatchResult::group).toList();
    if (found.isEmpty()) {
      throw new IOException(file + " is not a secret of raftadmin: it has no " + label);
    }
    return found;
  }

  private static InputStream stream(String text) {
    return new ByteArrayInputStream(text.getBytes(US_ASCII));
  }
}
