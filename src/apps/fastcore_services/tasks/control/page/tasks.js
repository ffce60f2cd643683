// The task list, and the page with one task's charts.

import { get } from "./api.js";
import { charts, logarithmic } from "./chart.js";
import { h } from "./dom.js";
import { buttons, head } from "./elements.js";
import { duration, moment, number, short } from "./format.js";
import { withQuery } from "./jobs.js";
import { spanOf, spans } from "./spans.js";
import { table } from "./table.js";

const CHARTS = [
  ["Attempts per second", short, { done: ["done", "good"], failed: ["failed", "bad"] }],
  ["Mean run time", duration, { run: ["running"] }, logarithmic],
];
const address = (name) => "#/task/" + encodeURIComponent(name);

export async function tasks() {
  const found = await get(["tasks"]);
  return () => [
    head("Tasks"),
    found.length === 0
      ? h("section", { class: "card empty" }, h("h2", {}, "No job has ended yet"))
      : table(
          ["Task", "Done", "Failed", "Mean run time", "Last success", "Last failure"],
          found.map((task) => ({
            key: task.name,
            cells: [
              h("a", { href: address(task.name) }, h("b", {}, task.name)),
              number(task.done),
              number(task.failed + task.lost),
              task.run_seconds === null ? "–" : duration(task.run_seconds),
              ...[task.last_done_at, task.last_failed_at].map((at) => (at ? moment(at) : "–")),
            ],
          })),
          "number",
        ),
    h("p", { class: "soft" }, "These are the attempts that this broker has seen since it started."),
  ];
}

export async function task({ about, query }) {
  const span = spanOf(query);
  const series = await get(["tasks", about, "statistics"], { span: span.name }).catch(() => null);
  const jobs = (page, text) => h("a", { class: "button", href: withQuery(page, { jobtype: about }) }, text);
  return () => [
    head(about, spans(address(about), span)),
    series
      ? charts(series, span, CHARTS)
      : h("p", { class: "soft" }, "No sample has been recorded for this period yet."),
    buttons(jobs("#/jobs/dead", "Dead jobs"), jobs("#/finished", "Finished jobs")),
  ];
}
