// The overview page: charts of recent activity and a table of workers.

import { get } from "./api.js";
import { chart } from "./chart.js";
import { h } from "./dom.js";
import { head } from "./elements.js";
import { duration, number, short, size } from "./format.js";
import { spanOf, spans } from "./spans.js";
import { table } from "./table.js";

export async function overview({ query }) {
  const span = spanOf(query);
  const [{ workers, backbone, degraded = [] }, series] = await Promise.all([get(["status"]), get(["statistics"], { span: span.name })]);
  return () => [
    head("Overview", badge(backbone, `Backbone ${backbone}`), spans("#/overview", span)),
    ...degraded.map((problem) => h("p", { class: "bad", role: "alert" }, problem)),
    h("div", { class: "head" }, h("h2", {}, "Activity on this node")),
    charts(series, span.seconds),
    h("div", { class: "head" }, h("h2", {}, "Workers of all nodes")),
    table(
      ["Worker", "Backbone", "Connections", "Users", "Channels", "Subscriptions", "Slow connections", "Memory", "CPU time", "Uptime"],
      workers.map((worker) => ({
        key: worker.uid,
        cells: [
          h("b", {}, worker.name),
          badge(worker.backbone),
          number(worker.num_clients),
          number(worker.num_users),
          number(worker.num_channels),
          number(worker.num_subs),
          number(worker.lagging),
          size(worker.process.rss),
          duration(worker.process.cpu),
          duration(worker.uptime),
        ],
      })),
      "number",
    ),
  ];
}

function badge(state, text = state) {
  return h("span", { class: `badge ${{ up: "good", degraded: "warn" }[state] ?? "bad"}` }, text);
}

function charts(series, span) {
  const times = series.at.map(Date.parse);
  const draw = (title, format, lines) => chart({ title, times, span, format, lines });
  return h(
    "div",
    { class: "charts" },
    draw("Connections", number, [
      { name: "connected", values: series.clients, area: true },
      { name: "slow", values: series.lagging_clients },
    ]),
    draw("Messages per second", short, [
      { name: "delivered", values: series.deliveries, area: true },
      { name: "published", values: series.publications },
    ]),
    draw("Latency to the last subscriber", duration, [
      { name: "p99", values: series.p99, area: true },
      { name: "median", values: series.median },
    ]),
    draw("Connects and disconnects per second", short, [
      { name: ["connect", "connects"], values: series.connects, area: true },
      { name: ["disconnect", "disconnects"], values: series.disconnects },
    ]),
    draw("Commands per second", short, [
      { name: ["command", "commands"], values: series.commands, area: true },
      { name: ["error", "errors"], values: series.errors },
    ]),
    draw("Network traffic per second", size, [{ name: "sent", values: series.sent_bytes, area: true }]),
  );
}
