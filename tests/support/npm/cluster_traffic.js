// Steady traffic from a Node.js Redis Cluster client with default settings. Arguments: `ioredis|node-redis HOST:PORT...`.
// tests/kv/support/cluster_traffic.py describes what it does and prints.

const { setTimeout: sleep } = require("timers/promises");

const KEYS = 1000;
const PAUSE_MS = 10;

const [library, ...addresses] = process.argv.slice(2);
const password = process.env.KV_PASSWORD;

async function connectIoredis() {
  const Redis = require("ioredis");
  const nodes = addresses.map((address) => address.split(":")).map(([host, port]) => ({ host, port: Number(port) }));
  return new Redis.Cluster(nodes, { redisOptions: { password } });
}

async function connectNodeRedis() {
  const { createCluster } = require("redis");
  const rootNodes = addresses.map((address) => ({ url: `redis://${address}` }));
  const client = createCluster({ rootNodes, defaults: { password } });
  await client.connect();
  return client;
}

async function main() {
  const client = await (library === "ioredis" ? connectIoredis() : connectNodeRedis());
  client.on("error", () => {}); // This event reports a lost connection, whether or not a command fails.
  process.stdin.on("end", () => (process.exitCode = 0)).resume();
  for (let count = 0; process.exitCode === undefined; count++) {
    const key = `${library}:${count % KEYS}`;
    const began = performance.now();
    const outcome = await client.incr(key).then(
      (value) => ({ value }),
      (error) => ({ error: String(error) }),
    );
    console.log(JSON.stringify({ key, seconds: (performance.now() - began) / 1000, ...outcome }));
    await sleep(PAUSE_MS);
  }
  process.exit();
}

main();
