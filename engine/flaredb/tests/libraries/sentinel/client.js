// ioredis with Sentinel: kills its node, and must write again. Takes the standalone ports.
// The variable ROLE is `master`, the default, or `slave`.
"use strict";
const assert = require("node:assert");
const Redis = require("ioredis");

async function main() {
  const sentinels = process.argv.slice(2).map((port) => ({ host: "127.0.0.1", port: +port }));
  const client = new Redis({ sentinels, name: "mymaster", role: process.env.ROLE ?? "master" });
  const pid = async () => Number((await client.info("server")).match(/process_id:(\d+)/)[1]);
  await client.mset("a", 1, "b", 1);
  const node = await pid();
  process.kill(node, "SIGKILL");
  await client.set("b", 2);
  assert.deepStrictEqual(await client.mget("a", "b"), ["1", "2"]);
  assert.notStrictEqual(await pid(), node);
  client.disconnect();
}

main();
