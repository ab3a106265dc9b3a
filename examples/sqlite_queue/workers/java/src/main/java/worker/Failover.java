package worker;

import static io.grpc.Metadata.ASCII_STRING_MARSHALLER;
import static io.grpc.stub.MetadataUtils.newAttachHeadersInterceptor;
import static java.util.concurrent.TimeUnit.SECONDS;

import io.grpc.Channel;
import io.grpc.Context;
import io.grpc.Deadline;
import io.grpc.ManagedChannel;
import io.grpc.Metadata;
import io.grpc.Status.Code;
import io.grpc.StatusRuntimeException;
import io.grpc.stub.AbstractStub;
import java.util.List;
import java.util.Set;
import java.util.UUID;
import java.util.function.Consumer;
import java.util.function.Function;

/**
 * Sends calls to any node that works. Copy this file for any service that has {@code forward=}, and
 * that passes request ids to its writes.
 */
final class Failover<S extends AbstractStub<S>> {
  private static final long CALL_SECONDS = 60;
  private static final long ATTEMPT_SECONDS = 2; // Choose it above your slowest method.
  private static final long STREAM_SECONDS = 5;
  private static final long RETRY_DELAY_MILLIS = 100;
  private static final Set<Code> TEMPORARY =
      Set.of(Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.RESOURCE_EXHAUSTED, Code.CANCELLED);

  private final List<ManagedChannel> nodes;
  private final Function<Channel, S> newStub;
  private volatile int current;

  /** Takes a channel for each node, and a function such as {@code ShopGrpc::newBlockingStub}. */
  Failover(List<ManagedChannel> nodes, Function<Channel, S> newStub) {
    this.nodes = nodes;
    this.newStub = newStub;
  }

  /** Makes a unary call, as in {@code call(stub -> stub.place(order))}, with one request id. */
  <R> R call(Function<S, R> send) throws InterruptedException {
    var end = Deadline.after(CALL_SECONDS, SECONDS);
    var headers = new Metadata();
    headers.put(key("raft-request-id"), UUID.randomUUID().toString());
    for (int node = current, timeouts = 0; ; ) {
      // Once every node has timed out, the call is slow, so the timeout doubles.
      var deadline = Deadline.after(ATTEMPT_SECONDS << (timeouts / nodes.size()), SECONDS);
      var stub = newStub.apply(nodes.get(node)).withDeadline(deadline.minimum(end));
      try {
        return send.apply(stub.withInterceptors(newAttachHeadersInterceptor(headers)));
      } catch (StatusRuntimeException error) {
        prepareRetry(error, node);
        if (error.getStatus().getCode() == Code.DEADLINE_EXCEEDED) timeouts++;
        current = node = (node + 1) % nodes.size();
        var trailers = error.getTrailers() == null ? new Metadata() : error.getTrailers();
        if (end.isExpired() || "-1".equals(trailers.get(key("grpc-retry-pushback-ms"))))
          throw error;
        headers.discardAll(key("raft-retry"));
        headers.put(key("raft-retry"), "1");
      }
    }
  }

  /**
   * Calls {@code read} with one node after another, until it returns or has a lasting error. {@code
   * read} opens a stream from its own cursor, which it updates after each event.
   */
  void follow(Consumer<S> read) throws InterruptedException {
    for (int node = current; ; node = (node + 1) % nodes.size()) {
      try { // Without a deadline, a frozen node would look like an idle one.
        read.accept(newStub.apply(nodes.get(node)).withDeadlineAfter(STREAM_SECONDS, SECONDS));
        return;
      } catch (StatusRuntimeException error) {
        prepareRetry(error, node);
      }
    }
  }

  private void prepareRetry(StatusRuntimeException error, int node) throws InterruptedException {
    if (!TEMPORARY.contains(error.getStatus().getCode()) || Context.current().isCancelled())
      throw error;
    nodes.get(node).resetConnectBackoff(); // It would grow to two minutes.
    Thread.sleep(RETRY_DELAY_MILLIS);
  }

  private static Metadata.Key<String> key(String name) {
    return Metadata.Key.of(name, ASCII_STRING_MARSHALLER);
  }
}
