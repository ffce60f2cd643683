// How the backend is and how it was.

import { get } from "./api.js";
import { chart } from "./chart.js";
import { h } from "./dom.js";
import { bytes, duration, number, short } from "./format.js";
import { spanOf, spans } from "./spans.js";
import { table } from "./table.js";

export async function overview({ query }) {
  const span = spanOf(query);
  const [{ workers }, past] = await Promise.all([get(["status"]), get(["statistics"], { span: span.name })]);
  return () => [
    h("div", { class: "head" }, h("h1", {}, "Overview"), spans("#/overview", span)),
    charts(past, span.seconds),
    table(
      ["Worker", "Clients", "Users", "Channels", "Subscriptions", "Slow", "Memory", "CPU time", "Up for"],
      workers.map((worker) => ({
        key: worker.uid,
        cells: [
          h("b", {}, worker.name),
          number(worker.num_clients),
          number(worker.num_users),
          number(worker.num_channels),
          number(worker.num_subs),
          number(worker.lagging),
          bytes(worker.process.rss / 1024),
          duration(worker.process.cpu),
          duration(worker.uptime),
        ],
      })),
      "number",
    ),
  ];
}

function charts(past, span) {
  const times = past.at.map(Date.parse);
  const draw = (title, format, lines) => chart({ title, times, span, format, lines });
  return h(
    "div",
    { class: "charts" },
    draw("Clients", number, [
      { name: "connected", values: past.clients, area: true },
      { name: "slow", values: past.lagging_clients },
    ]),
    draw("Messages per second", short, [
      { name: "delivered", values: past.deliveries, area: true },
      { name: "published", values: past.publications },
    ]),
    draw("Latency to the last subscriber", duration, [
      { name: "99 of 100", values: past.p99, area: true },
      { name: "median", values: past.median },
    ]),
    draw("Coming and going per second", short, [
      { name: "came", values: past.connects, area: true },
      { name: "went", values: past.disconnects },
    ]),
    draw("Commands per second", short, [
      { name: "commands", values: past.commands, area: true },
      { name: "refused", values: past.errors },
    ]),
    draw("Bytes per second", (n) => `${short(n)}B`, [{ name: "sent", values: past.sent_bytes, area: true }]),
  );
}
