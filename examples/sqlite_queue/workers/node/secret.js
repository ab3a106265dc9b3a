import { readFileSync } from "node:fs";
import { credentials } from "@grpc/grpc-js";

/** Returns the credentials and the channel options for RAFT_TLS_SECRET_FILE, or for plaintext if that is not set. */
export function securityFromEnvironment() {
  const file = process.env.RAFT_TLS_SECRET_FILE;
  if (file === undefined) return [credentials.createInsecure(), {}];
  // During a rotation, the file has two secrets. This presents the first, and trusts both.
  const secret = readFileSync(file);
  return [credentials.createSsl(secret, secret, secret), { "grpc.ssl_target_name_override": "pyraft-lite.invalid" }];
}
