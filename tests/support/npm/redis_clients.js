// Runs typical commands through a Node.js Redis client. Arguments: `ioredis|node-redis single|cluster PORT`.
// The exit status is 0 if every reply is correct. Keys that are used together share a {tag}, and so a hash slot.

const assert = require("assert");
const { once } = require("events");

const port = Number(process.argv[4]);
const ids = Array.from({ length: 100 }, (_, n) => n);

async function ioredis(mode) {
  const Redis = require("ioredis");
  const connect = () => (mode === "cluster" ? new Redis.Cluster([{ host: "127.0.0.1", port }]) : new Redis({ port }));
  const [client, other] = [connect(), connect()];

  assert.equal(await client.set("{io}s", "text", "EX", 100, "NX"), "OK");
  assert.equal(await client.get("{io}s"), "text");
  assert.deepEqual(await client.getBuffer("{io}s"), Buffer.from("text"));
  assert.equal(await client.hset("{io}h", { a: 1, b: "two" }), 2);
  assert.deepEqual(await client.hgetall("{io}h"), { a: "1", b: "two" });
  await client.zadd("{io}z", 1.5, "one", 2, "two");
  assert.deepEqual(await client.zrange("{io}z", 0, -1, "WITHSCORES"), ["one", "1.5", "two", "2"]);
  await assert.rejects(client.incr("{io}h"), /WRONGTYPE/);
  await Promise.all(ids.map((n) => client.set(`io:${n}`, n)));
  assert.deepEqual(await Promise.all(ids.map((n) => client.get(`io:${n}`))), ids.map(String));

  assert.deepEqual(await client.pipeline().set("{io}n", 1).incr("{io}n").lpush("{io}n", 1).exec().then((all) =>
    all.map(([error, value]) => error?.message.slice(0, 9) ?? value)), ["OK", 2, "WRONGTYPE"]);
  await client.watch("{io}n");
  assert.deepEqual(await client.multi().incr("{io}n").get("{io}n").exec(), [[null, 3], [null, "3"]]);

  client.defineCommand("raise", { numberOfKeys: 1, lua: "return redis.call('INCRBY', KEYS[1], ARGV[1])" });
  assert.deepEqual([await client.raise("{io}n", 10), await client.raise("{io}n", 10)], [13, 23]);

  const popped = other.blpop("{io}q", 20);
  await client.rpush("{io}q", "job");
  assert.deepEqual(await popped, ["{io}q", "job"]);

  await other.subscribe("io-news");
  const received = once(other, "message");
  await client.publish("io-news", "hello");
  assert.deepEqual(await received, ["io-news", "hello"]);

  if (mode === "single") {
    const found = [];
    for await (const keys of client.scanStream({ match: "io:*", count: 10 })) found.push(...keys);
    assert.equal(new Set(found).size, ids.length);
  }
  await Promise.all([client.quit(), other.quit()]);
}

async function nodeRedis(mode) {
  const redis = require("redis");
  const url = `redis://127.0.0.1:${port}`;
  const client = mode === "cluster" ? redis.createCluster({ rootNodes: [{ url }] }) : redis.createClient({ url });
  client.on("error", (error) => console.error(error));
  await client.connect();

  assert.equal(await client.set("{node}s", "text", { EX: 100, NX: true }), "OK");
  assert.equal(await client.get("{node}s"), "text");
  assert.equal(await client.hSet("{node}h", { a: 1, b: "two" }), 2);
  assert.deepEqual({ ...(await client.hGetAll("{node}h")) }, { a: "1", b: "two" });
  await client.zAdd("{node}z", [{ score: 1.5, value: "one" }, { score: 2, value: "two" }]);
  assert.deepEqual(await client.zRangeWithScores("{node}z", 0, -1), [{ value: "one", score: 1.5 }, { value: "two", score: 2 }]);
  await assert.rejects(client.incr("{node}h"), /WRONGTYPE/);
  await Promise.all(ids.map((n) => client.set(`node:${n}`, `${n}`)));
  assert.deepEqual(await Promise.all(ids.map((n) => client.get(`node:${n}`))), ids.map(String));

  assert.deepEqual(await client.multi().set("{node}n", "1").incr("{node}n").get("{node}n").exec(), ["OK", 2, "2"]);
  const raise = "return redis.call('INCRBY', KEYS[1], ARGV[1])";
  assert.equal(await client.eval(raise, { keys: ["{node}n"], arguments: ["10"] }), 12);

  const popped = client.blPop("{node}q", 20);
  const other = client.duplicate();
  await other.connect();
  await other.rPush("{node}q", "job");
  assert.deepEqual({ ...(await popped) }, { key: "{node}q", element: "job" });

  const received = new Promise((resolve) => other.subscribe("node-news", resolve).then(() => client.publish("node-news", "hello")));
  assert.equal(await received, "hello");
  const shard = new Promise((resolve) => other.sSubscribe("{node}", resolve).then(() => client.sPublish("{node}", "near")));
  assert.equal(await shard, "near");

  if (mode === "single") {
    const found = [];
    for await (const keys of client.scanIterator({ MATCH: "node:*", COUNT: 10 })) found.push(...keys);
    assert.equal(new Set(found).size, ids.length);
  }
  await Promise.all([client.close(), other.close()]);
}

({ ioredis, "node-redis": nodeRedis })[process.argv[2]](process.argv[3]);
