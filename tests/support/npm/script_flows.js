// Runs a typical flow of a library that is built on Lua scripts, and prints what it has observed as JSON.
//
//     node script_flows.js bullmq|bottleneck URL

const assert = require("node:assert");
const { setTimeout: sleep } = require("node:timers/promises");
const Bottleneck = require("bottleneck");
const { FlowProducer, Queue, Worker } = require("bullmq");
const Redis = require("ioredis");

async function runBullmq(url) {
  const options = { connection: { url } };
  const queue = new Queue("flow", options);
  const flows = new FlowProducer(options);
  const child = (name) => ({ name, queueName: "flow" });
  await queue.add("low", {}, { priority: 9 });
  await queue.add("high", {}, { priority: 1 });
  await queue.add("delayed", {}, { delay: 100 });
  await queue.add("flaky", {}, { attempts: 2, backoff: { type: "fixed", delay: 10 }, keepLogs: 5 });
  for (const name of ["original", "duplicate"]) await queue.add(name, {}, { deduplication: { id: "same" } });
  await flows.add({ ...child("parent"), children: [child("left"), child("right")] });
  await queue.upsertJobScheduler("scheduled", { every: 86_400_000, limit: 1 });

  const order = [];
  const run = async (job) => {
    order.push(job.name);
    if (job.name === "flaky" && job.attemptsMade === 0) throw new Error("the first attempt fails");
    return [job.name, ...Object.values(await job.getChildrenValues()).flat().sort()];
  };
  const worker = new Worker("flow", run, options);
  while ((await queue.getCompletedCount()) < 9) await sleep(10);
  await worker.close();
  assert(order.indexOf("high") < order.indexOf("low"));

  const results = {};
  for (const job of await queue.getCompleted()) results[job.name] = [job.returnvalue, job.attemptsMade];
  // A script has encoded these options, so the text shows the order of its keys.
  const client = new Redis(url);
  const storedOptions = await client.hget("bull:flow:4", "opts");
  assert(storedOptions.includes("backoff"));
  const counts = await queue.getJobCounts();
  await Promise.all([flows.close(), queue.close(), client.quit()]);
  return { results, storedOptions, counts };
}

async function runBottleneck(url) {
  const connection = new Bottleneck.IORedisConnection({ Redis, client: new Redis(url) });
  const limiter = new Bottleneck({ id: "flow", connection, maxConcurrent: 2, reservoir: 4 });
  let running = 0;
  let mostRunning = 0;
  const run = async (number) => {
    running++;
    mostRunning = Math.max(mostRunning, running);
    while (mostRunning < 2) await sleep(10);
    running--;
    return number;
  };
  const jobs = [0, 1, 2, 3, 4, 5].map((number) => limiter.schedule(run, number));
  await Promise.all(jobs.slice(0, 4));
  const emptied = await limiter.currentReservoir();
  await limiter.incrementReservoir(3);
  const results = await Promise.all(jobs);
  while ((await limiter.done()) < 6) await sleep(10);
  const observed = { results, mostRunning, emptied, left: await limiter.currentReservoir() };
  await connection.disconnect();
  return observed;
}

const FLOWS = { bullmq: runBullmq, bottleneck: runBottleneck };
FLOWS[process.argv[2]](process.argv[3]).then((observed) => console.log(JSON.stringify(observed)));
