// A command line for faktory-worker. `work URL` runs jobs until it is stopped, `push URL NAME ARGS OPTIONS` enqueues one,
// `tidy URL` schedules 50 jobs and then discards them, and `fetch URL` completes two jobs without a worker ID.

const { appendFileSync, existsSync, writeFileSync } = require("fs");
const faktory = require("faktory-worker");

const write = (file, ...words) => appendFileSync(file, words.join(" ") + "\n");

faktory.register("add", async (file, a, b) => write(file, "add", a + b));

faktory.register("fail_once", async (file, mark) => {
  const again = existsSync(mark);
  writeFileSync(mark, "");
  write(file, "fail_once", again ? "again" : "first");
  if (!again) throw new Error("the first try fails");
});

const work = (url) => faktory.work({ url, queues: ["default", "slow"], concurrency: 2, timeout: 1 });

async function push(url, name, args, options) {
  const client = await faktory.connect({ url });
  await Object.assign(client.job(name, ...JSON.parse(args)), JSON.parse(options)).push();
  await client.close();
}

async function tidy(url) {
  const client = await faktory.connect({ url });
  const at = new Date(Date.now() + 3_600_000);
  const refused = await client.pushBulk(Array.from({ length: 50 }, (_, n) => Object.assign(client.job("later", n), { at })));
  const scheduled = (await client.info()).faktory.tasks.Scheduled.size;
  await client.scheduled.ofType("later").discard();
  const left = (await client.info()).faktory.tasks.Scheduled.size;
  await client.close();
  console.log(JSON.stringify({ refused, scheduled, left }));
}

async function fetch(url) {
  const fetcher = await faktory.connect({ url });
  for (const [name, priority] of [["low", 1], ["normal", 5], ["high", 9]]) {
    await Object.assign(fetcher.job(name), { queue: "manual", priority }).push();
  }
  const jobs = [await fetcher.fetch("manual"), await fetcher.fetch("manual")];
  await fetcher.close();
  const reporter = await faktory.connect({ url });
  await reporter.ack(jobs[0].jid);
  await reporter.fail(jobs[1].jid, new Error("broken"));
  await reporter.retries.matching("*broken*").kill();
  await reporter.close();
  console.log(JSON.stringify(jobs.map((job) => job.jobtype)));
}

const [command, ...words] = process.argv.slice(2);
({ work, push, tidy, fetch })[command](...words);
