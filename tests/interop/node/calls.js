// Calls the command "add" of a replicated class until stdin closes, and prints each result.
// Usage: node calls.js host:port,host:port
"use strict";

const { randomUUID } = require("crypto");
const { setTimeout: sleep } = require("timers/promises");
const { promisify } = require("util");
const grpc = require("@grpc/grpc-js");
const loader = require("@grpc/proto-loader");

const CONCURRENCY = 20;
const RETRIED = [grpc.status.UNAVAILABLE, grpc.status.DEADLINE_EXCEEDED, grpc.status.RESOURCE_EXHAUSTED];

const { Calls } = grpc.loadPackageDefinition(loader.loadSync(`${__dirname}/raft_calls.proto`)).pyraft_lite;
const nodes = process.argv[2].split(",").map((address) => new Calls(address, grpc.credentials.createInsecure()));
let turn = 0;

/** Runs a method once. All attempts have the same key, and each goes to the next node. */
async function call(method, args) {
  const request = { method, arguments: JSON.stringify(args), idempotencyKey: randomUUID() };
  for (;;) {
    const node = nodes[turn++ % nodes.length];
    try {
      const outcome = await promisify(node.call.bind(node))(request, { deadline: Date.now() + 10_000 });
      if (outcome.raised) throw new Error(`${outcome.raised.type}: ${outcome.raised.message}`);
      if (outcome.dropped) throw new Error(`${method} ran, but its result was dropped`);
      return JSON.parse(outcome.result);
    } catch (error) {
      if (!RETRIED.includes(error.code)) throw error;
      console.error(`retrying: ${error.message}`);
      await sleep(50);
    }
  }
}

async function main() {
  let done = false;
  process.stdin.on("end", () => (done = true)).resume();
  const callRepeatedly = async () => {
    while (!done) console.log(await call("add", { note: "from Node.js" }));
  };
  await Promise.all(Array.from({ length: CONCURRENCY }, callRepeatedly));
  for (const node of nodes) node.close();
}

main();
