// The queue list and queue details pages, with their charts.

import { get, put, remove } from "./api.js";
import { charts, logarithmic, spark } from "./chart.js";
import { act, openDialog } from "./dialog.js";
import { badge, h } from "./dom.js";
import { buttons, head, tiles } from "./elements.js";
import { duration, number, quantity, short } from "./format.js";
import { STATES, queueCounts } from "./jobs.js";
import { spanOf, spans } from "./spans.js";
import { table } from "./table.js";

export const JOBS = ["Jobs per second", short, { pushed: ["pushed"], done: ["done", "good"], failed: ["failed", "bad"] }];
const BACKLOG = {
  ready: ["ready"],
  leased: ["running", "good"],
  held_back: ["held back", "strong"],
  scheduled: ["scheduled", "calm"],
  retries: ["retrying", "warn"],
};

export async function queues({ query }) {
  const span = spanOf(query);
  const [found, series, depths] = await Promise.all([
    get(["queues"]),
    get(["statistics"], { span: span.name }),
    get(["statistics", "depths"], { span: span.name }),
  ]);
  return () => [
    head("Queues", spans("#/queues", span)),
    queueCharts(series, span),
    found.length === 0
      ? noQueues()
      : table(
          ["Queue", "Ready", "", "Held back", "Scheduled", "Retrying", "Running", "Oldest", "Run time", "Workers", ""],
          found.map((queue) => ({
            key: queue.name,
            cells: [
              [h("a", { href: "#/queue/" + encodeURIComponent(queue.name) }, h("b", {}, queue.name)), badges(queue)],
              h("b", {}, number(queue.ready)),
              spark(depths.ready[queue.name] || [], 60),
              ...["held_back", "scheduled", "retries", "leased"].map((state) => number(queueCounts(queue)[state])),
              queue.oldest_seconds ? duration(queue.oldest_seconds) : "–",
              queue.service_seconds ? duration(queue.service_seconds) : "–",
              number(queue.workers),
              pause(queue),
            ],
          })),
          "number",
        ),
  ];
}

export async function queue({ about, query }) {
  const span = spanOf(query);
  const [found, series] = await Promise.all([
    get(["queues", about]),
    get(["statistics"], { span: span.name, queue: about }).catch(() => null),
  ]);
  const here = "#/queue/" + encodeURIComponent(about);
  const jobs = (state) => `#/jobs/${state}?queue=${encodeURIComponent(about)}`;
  return () => [
    head(
      about,
      badges(found),
      buttons(
        pause(found),
        h("button", { onclick: () => limit(found) }, "Limit…"),
        h("button", { class: "danger", onclick: () => drop(found) }, "Remove…"),
      ),
      spans(here, span),
    ),
    tiles([
      ...Object.entries(queueCounts(found)).map(([state, count]) => [number(count), STATES[state].toLowerCase(), { href: jobs(state) }]),
      [found.oldest_seconds ? duration(found.oldest_seconds) : "–", "oldest job age"],
      [found.service_seconds ? duration(found.service_seconds) : "–", "average run time"],
      [number(found.workers), ["worker", "workers"], { href: "#/workers" }],
    ]),
    series
      ? queueCharts(series, span)
      : h("p", { class: "soft" }, "History is recorded only for the first 100 queues."),
    buttons(
      h("a", { class: "button", href: jobs("dead") }, "Dead jobs"),
      h("a", { class: "button", href: "#/finished?queue=" + encodeURIComponent(about) }, "Finished jobs"),
    ),
  ];
}

function queueCharts(series, span) {
  const scheduled = series.delayed.map((delayed, i) => delayed && delayed - series.retries[i]);
  const latency = ["Latency, 95th percentile", duration, { wait: ["waiting", "calm"], service: ["running"] }, logarithmic];
  return charts({ ...series, scheduled }, span, [["Backlog", short, BACKLOG], JOBS, latency]);
}

function badges(queue) {
  return [
    queue.paused && badge("paused", "warn"),
    queue.ready > 0 && !queue.paused && queue.workers === 0 && badge("no workers", "bad"),
    queue.limit && badge(limitText(queue.limit)),
  ];
}

function limitText(limit) {
  return [limit.concurrency && `${limit.concurrency} running max`, limit.rate && `${limit.rate} in ${duration(limit.per)}`]
    .filter(Boolean)
    .join(", ");
}

function pause(queue) {
  const at = ["queues", queue.name, "pause"];
  return queue.paused
    ? h("button", { onclick: () => act(() => remove(at), `${queue.name} was resumed.`) }, "Resume")
    : h("button", { onclick: () => act(() => put(at), `${queue.name} is paused.`) }, "Pause");
}

function limit(queue) {
  openDialog({
    title: `Limit queue ${queue.name}`,
    fields: [
      {
        name: "concurrency",
        label: "Maximum running jobs",
        type: "number",
        min: 1,
        value: queue.limit?.concurrency ?? "",
        hint: "Leave empty for no limit.",
      },
      { name: "rate", label: "Maximum starts per window", type: "number", min: 1, value: queue.limit?.rate ?? "" },
      { name: "per", label: "Window (s)", type: "number", min: 0.001, step: "any", value: queue.limit?.per ?? 1 },
    ],
    action: "Set",
    run: async ({ concurrency, rate, per }) => {
      const at = ["queues", queue.name, "limit"];
      if (!concurrency && !rate) return (await remove(at), `${queue.name} has no limit.`);
      await put(at, {
        ...(concurrency && { concurrency: Number(concurrency) }),
        ...(rate && { rate: Number(rate), per: Number(per) }),
      });
    },
  });
}

function drop(queue) {
  openDialog({
    title: `Remove ${queue.name}?`,
    danger: true,
    action: "Remove",
    text: `${quantity(queue.ready + queue.delayed + queue.held_back, "waiting job")} will be permanently deleted. Running jobs are not affected.`,
    run: async () => {
      await remove(["queues", queue.name]);
      location.hash = "#/queues";
      return `${queue.name} was removed.`;
    },
  });
}

const noQueues = () =>
  h(
    "section",
    { class: "card empty" },
    h("h2", {}, "No queue yet"),
    h("p", {}, "A queue is created when its first job is enqueued:"),
    h("pre", {}, `curl --json '{"jobtype":"hello","args":["world"]}' ${new URL("jobs", location)}`),
  );
