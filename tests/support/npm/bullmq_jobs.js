// The BullMQ producer and worker of the job benchmarks in perf/load/kv, with default settings. KV_URL is the server.
// For a Redis Cluster, set KV_NODES to `HOST:PORT ...` instead, KV_PASSWORD, and KV_PREFIX with a hash tag.
//
//     node bullmq_jobs.js producer     adds a job for each number on standard input, and retries until that succeeds
//     node bullmq_jobs.js worker [CONCURRENCY]

const readline = require("node:readline");
const { setTimeout: sleep } = require("node:timers/promises");
const { Queue, Worker } = require("bullmq");
const { Cluster } = require("ioredis");

const RETRY_MS = 100;
const { KV_URL, KV_NODES, KV_PASSWORD, KV_PREFIX } = process.env;
const options = KV_NODES
  ? { connection: new Cluster(KV_NODES.split(" "), { redisOptions: { password: KV_PASSWORD } }), prefix: KV_PREFIX }
  : { connection: { url: KV_URL } };
const logConnectionError = (error) => console.log(`connection: ${error.message}`);

async function enqueue(queue, number) {
  for (;;) {
    try {
      return await queue.add("job", number);
    } catch (error) {
      console.log(`error ${error.message}`);
      await sleep(RETRY_MS);
    }
  }
}

async function produce() {
  const queue = new Queue("jobs", options).on("error", logConnectionError);
  for await (const line of readline.createInterface({ input: process.stdin })) {
    const began = performance.now();
    await enqueue(queue, Number(line));
    console.log(`accepted ${line} ${(performance.now() - began) / 1000}`);
  }
}

function work(concurrency) {
  const run = async (job) => console.log(`ran ${job.data}`);
  new Worker("jobs", run, { ...options, concurrency }).on("error", logConnectionError);
}

if (process.argv[2] === "producer") produce();
else work(Number(process.argv[3] ?? 1));
