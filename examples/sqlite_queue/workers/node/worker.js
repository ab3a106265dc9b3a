// A worker of the job queue. Replace work with your own.
import { setTimeout as sleep } from "node:timers/promises";
import { loadPackageDefinition, status } from "@grpc/grpc-js";
import { loadSync } from "@grpc/proto-loader";
import { Failover } from "./failover.js";
import { securityFromEnvironment } from "./secret.js";

/** Sleeps for the milliseconds in the payload. A job can run twice, so make its effects idempotent by its key. */
async function work(job, signal) {
  if (!/^\d+$/.test(job.payload)) throw new Error("the payload is not a number");
  await sleep(Number(job.payload), undefined, { signal });
}

/** Sends heartbeats until the signal aborts, or one of them fails. */
async function renew(queue, job, signal) {
  while (true) {
    await sleep((job.leaseSeconds * 1000) / 3, undefined, { signal });
    await queue.call("Heartbeat", job.lease);
  }
}

/** Does the work while it renews the lease, reports the outcome, and returns it. */
async function runJob(queue, job) {
  const end = new AbortController();
  try {
    const [result] = await Promise.race([Promise.allSettled([work(job, end.signal)]), renew(queue, job, end.signal)]);
    if (result.status === "rejected") {
      await queue.call("Fail", { lease: job.lease, error: String(result.reason) });
      return "failed";
    }
    await queue.call("Complete", job.lease);
    return "done";
  } catch (error) {
    if (error.code === status.ABORTED) return "lost";
    throw error;
  } finally {
    end.abort();
  }
}

/** Returns once a job is ready, although a different worker may get it first. */
async function waitForJob(queue) {
  await Array.fromAsync(queue.follow("WaitForJob", () => ({})));
}

if (!process.env.NODES) throw new Error("set NODES to the addresses of the nodes, as host:port,host:port");
const definition = loadSync(`${import.meta.dirname}/../../jobs.proto`, { longs: String, defaults: true });
const { Queue } = loadPackageDefinition(definition).jobs.v1;
const queue = new Failover(Queue, process.env.NODES.match(/[^\s,]+/g), ...securityFromEnvironment());

while (true) {
  try {
    const job = await queue.call("Claim", { name: `node-${process.pid}` });
    if (job.lease) console.log(await runJob(queue, job), job.key);
    else await waitForJob(queue);
  } catch (error) {
    // The cluster may be down for long. A job that this worker holds will expire.
    console.error(`error: ${error.message}`);
    await sleep(1000);
  }
}
