// Runs plain, delayed, retried, prioritized, scheduled and dependent BullMQ jobs, and then deletes the queue.
//
//     node bullmq_features.js URL

const assert = require("node:assert");
const { FlowProducer, Queue, QueueEvents, Worker } = require("bullmq");

const options = { connection: { url: process.argv[2] } };

async function run(job) {
  await job.updateProgress(50);
  if (job.name === "flaky" && job.attemptsMade === 0) throw new Error("the first attempt fails");
  if (job.name === "broken") throw new Error("every attempt fails");
  const children = Object.values(await job.getChildrenValues());
  return children.reduce((sum, value) => sum + value, job.data.value);
}

async function main() {
  const queue = new Queue("features", options);
  const events = new QueueEvents("features", { ...options, lastEventId: "0" });
  const flows = new FlowProducer(options);
  const child = (value) => ({ name: "child", queueName: "features", data: { value } });
  const jobs = [
    await queue.add("plain", { value: 1.5 }),
    await queue.add("delayed", { value: 2 }, { delay: 100 }),
    await queue.add("flaky", { value: 3 }, { attempts: 2, backoff: { type: "exponential", delay: 10 } }),
    ...(await queue.addBulk([{ name: "urgent", data: { value: 4 }, opts: { priority: 1, jobId: "urgent" } }])),
    (await flows.add({ ...child(5), name: "parent", children: [child(10), child(20)] })).job,
    await queue.upsertJobScheduler("daily", { every: 86_400_000 }, { data: { value: 6 } }),
  ];
  const broken = await queue.add("broken", {});
  const worker = new Worker("features", run, { ...options, concurrency: 4 });
  const results = [];
  for (const job of jobs) results.push(await job.waitUntilFinished(events));
  assert.deepEqual(results, [1.5, 2, 3, 4, 35, 6]);
  await assert.rejects(broken.waitUntilFinished(events), /every attempt fails/);
  assert.deepEqual(await queue.getJobCounts("completed", "failed"), { completed: 8, failed: 1 });
  assert.equal(await queue.getWorkersCount(), 1);
  await worker.close();
  await queue.obliterate();
  assert.equal(await queue.getJob("urgent"), undefined);
  await Promise.all([events, flows, queue].map((each) => each.close()));
}

main();
