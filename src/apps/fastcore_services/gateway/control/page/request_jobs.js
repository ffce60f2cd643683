// Searches the console's task queues for the jobs that a request has started.

import { getFrom, pageFrom } from "./api.js";
import { badge, h } from "./dom.js";
import { empty } from "./elements.js";
import { table } from "./table.js";

const LIMIT = 50;
// The lists are searched in the order in which a job passes them, so that one that moves on is not missed.
const STATES = {
  scheduled: ["scheduled", ""],
  retries: ["retrying", "warn"],
  held_back: ["held back", "warn"],
  ready: ["ready", ""],
  leased: ["running", "good"],
  dead: ["dead", "bad"],
};
const OUTCOMES = { success: ["done", "good"], failed: ["failed", "bad"] };
const NONE =
  "No job has this request's ID. Jobs get it under Flask, under Django with fastcore_client.django, " +
  "and under FastAPI with fastcore_client.asgi.RequestIdMiddleware.";

/** Returns a function that renders the jobs, or null if the console has no task queue. Never throws. */
export async function jobsOf(id) {
  const instances = await getFrom("/")(["instances"]).catch(() => []);
  const brokers = instances.filter(({ service }) => service === "tasks");
  if (!brokers.length) return null;
  const text = `"request_id":"${id}"`;
  const results = await Promise.all(brokers.map((broker) => search(broker, text)));
  // Brokers that share a database list the same jobs.
  const jobs = [...new Map(results.flatMap(({ found }) => found).map((job) => [job.jid, job])).values()];
  const gaps = results.flatMap(({ gaps }) => gaps);
  return () => [
    jobs.length > 0 ? table(["Job", "Arguments", "Queue", "State"], jobs.map(row)) : !gaps.length && empty(NONE),
    gaps.map((gap) => h("p", { class: "soft" }, gap)),
  ];
}

/** Returns the jobs of one broker, and remarks on the lists that were not searched to their end. */
async function search({ name, path: root }, text) {
  const found = [];
  const gaps = [];
  try {
    for (const state of [...Object.keys(STATES), null]) {
      const list = await pageFrom(root)([state ? "jobs" : "history"], { state, text, limit: LIMIT });
      found.push(...list.found.map((job) => ({ ...job, root, label: STATES[state] ?? OUTCOMES[job.outcome] ?? [job.outcome, "warn"] })));
      if (!list.after) continue;
      const href = `${root}#/${state ? `jobs/${state}` : "finished/"}?${new URLSearchParams({ text })}`;
      gaps.push(["There may be more among the ", h("a", { href }, `${STATES[state]?.[0] ?? "finished"} jobs`), "."]);
    }
  } catch (error) {
    gaps.push(`The jobs of ${name} could not be searched: ${error.message}`);
  }
  return { found, gaps };
}

const row = (job) => ({
  key: job.jid,
  cells: [
    h("a", { href: `${job.root}#/job/${encodeURIComponent(job.jid)}` }, job.jobtype, h("small", { class: "soft" }, job.jid)),
    h("code", {}, job.arguments),
    job.queue,
    badge(...job.label),
  ],
});
