// The list of recently finished jobs.

import { get, page } from "./api.js";
import { badge, h } from "./dom.js";
import { buttons, empty, head, tabs } from "./elements.js";
import { duration, moment, number } from "./format.js";
import { jobCells, pager, readFilter, refreshButton, search, withQuery } from "./jobs.js";
import { table } from "./table.js";

/** The label and the badge style of each outcome. */
export const OUTCOMES = {
  success: ["Done", "good"],
  failed: ["Failed", "bad"],
  cancelled: ["Cancelled", "warn"],
  expired: ["Expired", "warn"],
  discarded: ["Discarded", "warn"],
};
const EMPTY_MESSAGE =
  "No job has finished recently. The broker keeps the last limits.history jobs for up to 24 hours.";

export async function finished({ about, query }) {
  const outcome = Object.hasOwn(OUTCOMES, about) ? about : "";
  const filter = readFilter(query);
  const [{ found, after }, queues] = await Promise.all([
    page(["history"], { outcome, ...filter, limit: "50", after: query.get("after") }),
    get(["queues"]),
  ]);
  const link = (to, others) => withQuery("#/finished/" + to, { ...filter, ...others });
  const tab = (to, name) => [link(to), to === outcome, name];
  const isFiltered = outcome || Object.values(filter).some(Boolean);
  return () => [
    head("Finished jobs", refreshButton()),
    tabs("Outcomes", [tab("", "All"), ...Object.entries(OUTCOMES).map(([to, [name]]) => tab(to, name))]),
    search("#/finished/" + outcome, filter, queues),
    outcome === "failed" &&
      h("p", { class: "soft" }, "These jobs had retries disabled. Jobs that have exhausted their retries are under Dead."),
    found.length === 0
      ? empty(isFiltered ? "No matching jobs." : EMPTY_MESSAGE)
      : table(["Job", "Arguments", "Queue", "Outcome", "Attempts", "Run time", "Finished"], found.map(row)),
    buttons(pager((others) => link(outcome, others), query, found, after)),
  ];
}

function row(job) {
  const [label, kind] = OUTCOMES[job.outcome];
  return {
    key: job.jid,
    cells: [
      ...jobCells(job),
      badge(label.toLowerCase(), kind),
      [number(job.attempts), job.failure && h("small", { class: "soft clamp" }, "last error: ", job.failure.errtype)],
      duration(job.run_seconds),
      moment(job.finished_at),
    ],
  };
}
