// Copy this file for any service that has forward=, and that passes request ids to its writes.
import { randomUUID } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { Metadata, status } from "@grpc/grpc-js";

const CALL_TIMEOUT_MS = 60_000;
const ATTEMPT_TIMEOUT_MS = 2000; // Choose it above your slowest method.
const STREAM_TIMEOUT_MS = 5000;
const RETRY_DELAY_MS = 100;
const TEMPORARY = [status.UNAVAILABLE, status.DEADLINE_EXCEEDED, status.RESOURCE_EXHAUSTED, status.CANCELLED];

/** Sends calls to any node that works. */
export class Failover {
  #nodes;
  #current = 0;

  /** Opens a channel to each address. `Stub` is the service's class, and `options` are those of its channels. */
  constructor(Stub, addresses, credentials, options = {}) {
    const reconnect = { "grpc.max_reconnect_backoff_ms": 1000 }; // The default is two minutes.
    this.#nodes = addresses.map((address) => new Stub(address, credentials, { ...reconnect, ...options }));
  }

  /** Makes a unary call, such as `call("Claim", worker)`. All of its attempts have one request id. */
  async call(method, request) {
    const end = Date.now() + CALL_TIMEOUT_MS;
    const headers = new Metadata();
    headers.set("raft-request-id", randomUUID());
    for (let node = this.#current, timeouts = 0; ;) {
      // Once every node has timed out, the call is slow, so the timeout doubles.
      const timeout = ATTEMPT_TIMEOUT_MS * 2 ** Math.floor(timeouts / this.#nodes.length);
      const stub = this.#nodes[node];
      try {
        return await promisify(stub[method]).call(stub, request, headers, {
          deadline: Math.min(end, Date.now() + timeout),
        });
      } catch (error) {
        if (!TEMPORARY.includes(error.code)) throw error;
        if (error.code === status.DEADLINE_EXCEEDED) timeouts++;
        this.#current = node = (node + 1) % this.#nodes.length;
        await sleep(RETRY_DELAY_MS);
        if (Date.now() >= end || error.metadata.get("grpc-retry-pushback-ms").includes("-1")) throw error;
        headers.set("raft-retry", "1");
      }
    }
  }

  /** Yields the responses of a stream, which it reopens on the next node. `request()` must give the last cursor. */
  async *follow(method, request) {
    for (let node = this.#current; ; node = (node + 1) % this.#nodes.length) {
      const stub = this.#nodes[node];
      const stream = stub[method](request(), { deadline: Date.now() + STREAM_TIMEOUT_MS }); // A frozen node looks idle.
      try {
        return yield* stream;
      } catch (error) {
        if (!TEMPORARY.includes(error.code)) throw error;
      } finally {
        stream.cancel();
      }
      await sleep(RETRY_DELAY_MS);
    }
  }
}
