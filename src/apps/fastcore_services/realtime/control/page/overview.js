// The overview page: charts of recent activity and a table of workers.

import { get } from "./api.js";
import { charts } from "./chart.js";
import { h } from "./dom.js";
import { head } from "./elements.js";
import { duration, number, short, size } from "./format.js";
import { spanOf, spans } from "./spans.js";
import { table } from "./table.js";

export const MESSAGES = ["Messages per second", short, { deliveries: ["delivered", "good"], publications: ["published"] }];
const CHARTS = [
  ["Connections", number, { clients: ["connected"], lagging_clients: ["slow", "warn"] }],
  MESSAGES,
  ["Latency to the last subscriber", duration, { median: ["p50", "calm"], p99: ["p99", "strong"] }],
  ["Connects and disconnects per second", short, { connects: [["connect", "connects"]], disconnects: [["disconnect", "disconnects"], "calm"] }],
  ["Commands per second", short, { commands: [["command", "commands"]], errors: [["error", "errors"], "warn"] }],
  ["Network traffic per second", size, { sent_bytes: ["sent"] }],
];

export async function overview({ query }) {
  const span = spanOf(query);
  const [{ workers, partial, backbone }, series] = await Promise.all([get(["status"]), get(["statistics"], { span: span.name })]);
  return () => [
    head("Overview", badge(backbone, `Backbone ${backbone}`), spans("#/overview", span)),
    h("div", { class: "head" }, h("h2", {}, "Activity on this node")),
    charts(series, span, CHARTS),
    h("div", { class: "head" }, h("h2", {}, "Workers of all nodes")),
    ...(partial ? [h("p", { class: "bad" }, "This list is incomplete, because not all workers have replied.")] : []),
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
