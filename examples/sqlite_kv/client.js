// A command-line client of the key-value service for Node.js. It has the commands and variables of client.py.
"use strict";

const { randomUUID } = require("crypto");
const { readFileSync } = require("fs");
const { setTimeout: sleep } = require("timers/promises");
const { promisify } = require("util");
const grpc = require("@grpc/grpc-js");
const loader = require("@grpc/proto-loader");
const health = require("grpc-health-check");

const TIMEOUT_MS = 30_000;
const BACKOFF_MS = 100;
// A proxy that resets a stream causes INTERNAL, and a node that stops may cause CANCELLED.
const RETRIED = [grpc.status.UNAVAILABLE, grpc.status.INTERNAL, grpc.status.CANCELLED];

const definition = loader.loadSync(`${__dirname}/kv.proto`, { longs: String, defaults: true });
const { KeyValue } = grpc.loadPackageDefinition(definition).kv.v1;
const Health = grpc.makeClientConstructor(health.service);

function connect(address) {
  const options = {
    "grpc.keepalive_time_ms": 1000,
    "grpc.keepalive_timeout_ms": 4000, // Wait for a leader that is only busy, but leave one that hangs.
    "grpc.max_reconnect_backoff_ms": 1000, // A restarted node may be the next leader.
    "grpc.enable_http_proxy": 0,
  };
  const file = process.env.RAFT_TLS_SECRET_FILE;
  const secret = file ? readFileSync(file) : process.env.RAFT_TLS_SECRET;
  let credentials = grpc.credentials.createInsecure();
  if (secret !== undefined) {
    const pem = Buffer.from(secret); // The secret is the CA, the key and the certificate at once.
    credentials = grpc.credentials.createSsl(pem, pem, pem);
    options["grpc.ssl_target_name_override"] = "pyraft-lite.invalid"; // The name in every secret.
  }
  return { address, kv: new KeyValue(address, credentials, options), health: new Health(address, credentials, options) };
}

/** Returns the stub of the node that reports itself as the leader. grpc-js has no client-side health checking. */
async function findLeader(nodes) {
  const checks = nodes.map(async (node) => {
    const check = promisify(node.health.check).bind(node.health);
    const { status } = await check({ service: "quis.RaftLeader" }, { deadline: Date.now() + 1000 });
    if (status !== "SERVING") throw new Error("not the leader");
    return node.kv;
  });
  try {
    return await Promise.any(checks);
  } catch ({ errors }) {
    const reasons = errors.map((error, index) => `${nodes[index].address}: ${error.message}`);
    throw Object.assign(new Error(`no leader found\n${reasons.join("\n")}`), { code: grpc.status.UNAVAILABLE });
  }
}

function newMetadata() {
  const metadata = new grpc.Metadata();
  metadata.set("authorization", `Bearer ${process.env.KV_TOKEN}`);
  return metadata;
}

/** Calls a unary method on the leader. All attempts have one request id, so an increment counts once. */
async function call(nodes, method, request) {
  const metadata = newMetadata();
  metadata.set("raft-request-id", randomUUID());
  const deadline = Date.now() + TIMEOUT_MS;
  while (true) {
    try {
      const leader = await findLeader(nodes);
      return await promisify(leader[method]).call(leader, request, metadata, { deadline });
    } catch (error) {
      if (!RETRIED.includes(error.code) || Date.now() > deadline) throw error;
    }
    await sleep(BACKOFF_MS);
  }
}

/** Prints the values of a key forever. A failover needs a new call, which starts with the current value. */
async function watch(nodes, key) {
  let shown;
  while (true) {
    try {
      const leader = await findLeader(nodes);
      for await (const item of leader.Watch({ key }, newMetadata())) {
        const text = format(item);
        if (text !== shown) console.log(text);
        shown = text;
      }
    } catch (error) {
      if (!RETRIED.includes(error.code)) throw error;
    }
    await sleep(BACKOFF_MS);
  }
}

function format(item) {
  return item.found ? item.value.toString() : "(not found)";
}

async function main(words) {
  if (!process.env.KV_NODES || !process.env.KV_TOKEN) throw new Error("set KV_NODES and KV_TOKEN");
  const [command, key, value] = words;
  const usage = "want put KEY VALUE, get KEY, delete KEY, increment KEY or watch KEY";
  if (words.length !== (command === "put" ? 3 : 2)) throw new Error(usage);
  const nodes = process.env.KV_NODES.split(",").map(connect);
  switch (command) {
    case "increment":
      return console.log((await call(nodes, "Increment", { key, amount: 1 })).value);
    case "put":
      return call(nodes, "Put", { key, value: Buffer.from(value) });
    case "get":
      return console.log(format(await call(nodes, "Get", { key })));
    case "delete":
      return call(nodes, "Delete", { key });
    case "watch":
      return watch(nodes, key);
    default:
      throw new Error(usage);
  }
}

main(process.argv.slice(2))
  .catch((error) => {
    console.error(`Error: ${error.message}`);
    process.exitCode = 1;
  })
  // Exit once the output is written. An unfinished connection to a hung node would keep the process alive.
  .finally(() => process.stdout.write("", () => process.exit()));
