// Queues: how they are and how they were.

import { get, put, remove } from "./api.js";
import { chart, logarithmic, spark } from "./chart.js";
import { act, openDialog } from "./dialog.js";
import { badge, h } from "./dom.js";
import { duration, number, short } from "./format.js";
import { spanOf, spans } from "./spans.js";
import { table } from "./table.js";

export async function queues({ query }) {
  const span = spanOf(query);
  const [found, past, depths] = await Promise.all([
    get(["queues"]),
    get(["statistics"], { span: span.name }),
    get(["statistics", "depths"], { span: span.name }),
  ]);
  return () => [
    h("div", { class: "head" }, h("h1", {}, "Queues"), spans("#/queues", span)),
    charts(past, span),
    found.length === 0
      ? empty()
      : table(
          ["Queue", "Ready", "", "Running", "Scheduled", "Oldest", "Takes", "Workers", ""],
          found.map((queue) => ({
            key: queue.name,
            cells: [
              [h("a", { href: "#/queue/" + encodeURIComponent(queue.name) }, queue.name), badges(queue)],
              h("b", {}, number(queue.ready)),
              spark(depths.ready[queue.name] || [], 60),
              number(queue.leased),
              number(queue.delayed + queue.held_back),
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
  const [found, past] = await Promise.all([
    get(["queues", about]),
    get(["statistics"], { span: span.name, queue: about }).catch(() => null),
  ]);
  const here = "#/queue/" + encodeURIComponent(about);
  const jobs = (state) => `#/jobs/${state}?queue=${encodeURIComponent(about)}`;
  const tile = (value, text, href) => h(href ? "a" : "div", { class: "tile card", href }, h("b", {}, value), text);
  return () => [
    h(
      "div",
      { class: "head" },
      h("h1", {}, about),
      badges(found),
      h(
        "div",
        { class: "buttons" },
        pause(found),
        h("button", { onclick: () => limit(found) }, "Limit…"),
        h("button", { class: "danger", onclick: () => drop(found) }, "Remove…"),
      ),
      spans(here, span),
    ),
    h(
      "div",
      { class: "tiles" },
      tile(number(found.ready), "ready", jobs("ready")),
      tile(number(found.leased), "running", jobs("leased")),
      tile(number(found.delayed), "scheduled", jobs("scheduled")),
      found.held_back > 0 && tile(number(found.held_back), "held back by limits of their own"),
      tile(found.oldest_seconds ? duration(found.oldest_seconds) : "–", "the oldest has waited"),
      tile(found.service_seconds ? duration(found.service_seconds) : "–", "a job takes"),
      tile(number(found.workers), "workers fetch from it", "#/workers"),
    ),
    past
      ? charts(past, span)
      : h("p", { class: "soft" }, "Only of the first hundred queues it is remembered how they were."),
    h(
      "p",
      {},
      h("a", { href: jobs("retries") }, "Jobs that wait after a failure"),
      " · ",
      h("a", { href: jobs("dead") }, "Dead jobs"),
    ),
  ];
}

function charts(past, { seconds: span }) {
  const times = past.at.map(Date.parse);
  return h(
    "div",
    { class: "charts" },
    chart({
      title: "Backlog",
      times,
      span,
      format: short,
      lines: [
        { name: "ready", values: past.ready, area: true },
        { name: "running", values: past.leased },
      ],
    }),
    chart({
      title: "Jobs per second",
      times,
      span,
      format: short,
      lines: [
        { name: "pushed", values: past.pushed },
        { name: "done", values: past.done, area: true },
        { name: "failed", values: past.failed },
      ],
    }),
    chart({
      title: "Latency, 95th percentile",
      times,
      span,
      format: duration,
      scale: logarithmic,
      lines: [
        { name: "waiting", values: past.wait, area: true },
        { name: "running", values: past.service },
      ],
    }),
  );
}

function badges(queue) {
  return [
    queue.paused && badge("paused", "warn"),
    queue.ready > 0 && !queue.paused && queue.workers === 0 && badge("no workers", "bad"),
    queue.limit && badge(limitText(queue.limit)),
  ];
}

function limitText(limit) {
  return [limit.concurrency && `${limit.concurrency} at once`, limit.rate && `${limit.rate} in ${duration(limit.per)}`]
    .filter(Boolean)
    .join(", ");
}

function pause(queue) {
  const at = ["queues", queue.name, "pause"];
  return queue.paused
    ? h("button", { onclick: () => act(() => remove(at), `${queue.name} goes on.`) }, "Resume")
    : h("button", { onclick: () => act(() => put(at), `${queue.name} is paused.`) }, "Pause");
}

function limit(queue) {
  openDialog({
    title: `How many jobs of ${queue.name} may run?`,
    fields: [
      {
        name: "concurrency",
        label: "At the same time",
        type: "number",
        min: 1,
        value: queue.limit?.concurrency ?? "",
        hint: "Empty: as many as there are workers.",
      },
      { name: "rate", label: "Starting", type: "number", min: 1, value: queue.limit?.rate ?? "" },
      { name: "per", label: "within seconds", type: "number", min: 0.001, step: "any", value: queue.limit?.per ?? 1 },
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
    text: `${number(queue.ready + queue.delayed + queue.held_back)} jobs that wait in it are gone for good. Those that run go on.`,
    run: async () => {
      await remove(["queues", queue.name]);
      location.hash = "#/queues";
      return `${queue.name} is gone.`;
    },
  });
}

const empty = () =>
  h(
    "section",
    { class: "card empty" },
    h("h2", {}, "No queue yet"),
    h("p", {}, "A queue is there as soon as a job is:"),
    h("pre", {}, `curl --json '{"jobtype":"hello","args":["world"]}' ${location.origin}/jobs`),
  );
