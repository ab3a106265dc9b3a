// Does with @grpc/grpc-js what tests/interop/go/cmd/callers does with grpc-go.
"use strict";

const { readFileSync } = require("fs");
const { createInterface } = require("readline");
const grpc = require("@grpc/grpc-js");

const CONCURRENCY = 50;
const CALL_TIMEOUT = 20_000; // ms

const [authority, key, certificate] = ["CA", "KEY", "CERT"].map((name) => readFileSync(process.env[`RAFT_TLS_${name}`]));
const client = new grpc.Client(process.argv[2], grpc.credentials.createSsl(authority, key, certificate));

/** Makes a call with this many bytes of metadata and returns its status code. */
function call(size) {
  const metadata = new grpc.Metadata();
  if (size) metadata.set("large", "Z".repeat(size));
  const deadline = Date.now() + CALL_TIMEOUT;
  const same = (message) => message;
  return new Promise((resolve) => {
    client.makeUnaryRequest("/test.Echo/Echo", same, same, Buffer.from("hello"), metadata, { deadline }, (error) => {
      if (error) console.error(`callers: a call with ${size} bytes of metadata: ${error.message}`);
      resolve(error ? error.code : grpc.status.OK);
    });
  });
}

async function main() {
  const ended = {};
  let done = false;
  const callRepeatedly = async () => {
    while (!done) {
      const code = await call(0);
      ended[code] = (ended[code] ?? 0) + 1;
    }
  };
  const calling = Array.from({ length: CONCURRENCY }, callRepeatedly);
  for await (const line of createInterface({ input: process.stdin })) console.log(await call(Number(line)));
  done = true;
  await Promise.all(calling);
  console.log(JSON.stringify(ended));
  client.close();
}

main();
