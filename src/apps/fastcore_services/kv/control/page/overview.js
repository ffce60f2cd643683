// The overview page: diagnostics, cluster nodes and charts.

import { get } from "./api.js";
import { chart } from "./chart.js";
import { h } from "./dom.js";
import { head, tiles } from "./elements.js";
import { duration, number, short, size } from "./format.js";
import { moving } from "./groups.js";
import { nodes, replicasButton } from "./nodes.js";
import { spanOf, spans } from "./spans.js";

export async function overview({ query }) {
  const span = spanOf(query);
  const [status, diagnostics, history] = await Promise.all([
    get(["status"]),
    get(["diagnostics"]),
    get(["statistics"], { span: span.name }),
  ]);
  const cluster = "groups" in status ? await get(["cluster"]) : null;
  const isSharded = cluster && status.mode !== "replicated";
  return () => [
    head(cluster ? "Cluster" : "Overview", isSharded && replicasButton(cluster)),
    diagnostics.map(diagnostic),
    cluster && [nodes(cluster), isSharded && moving(cluster)],
    h("div", { class: "head" }, h("h2", {}, cluster ? `Node ${cluster.node}` : "Activity"), spans("#/overview", span)),
    tiles(numbers(status)),
    charts(history, span.seconds),
  ];
}

const diagnostic = ({ problem, advice, severe }) =>
  h(
    "section",
    { class: severe ? "card failure" : "card", "data-key": problem },
    h("h2", {}, problem),
    h("p", {}, advice),
  );

const numbers = (status) => [
  [number(status.keys), status.mode === "sharded" ? ["key on this node", "keys on this node"] : ["key", "keys"]],
  status.leaderless_keys && [number(status.leaderless_keys), ["leaderless key or tombstone", "leaderless keys and tombstones"]],
  [size(status.bytes), "memory used"],
  [size(status.log_bytes), "log since last snapshot"],
  [number(status.blocked), ["blocked client", "blocked clients"]],
  [number(status.subscribers), ["subscriber", "subscribers"]],
];

function charts(history, span) {
  const times = history.at.map(Date.parse);
  const draw = (title, format, lines) => chart({ title, times, span, format, lines });
  return h(
    "div",
    { class: "charts" },
    draw("Commands per second", short, [
      { name: ["command", "commands"], values: history.commands, area: true },
      { name: "refused", values: history.refused_commands },
    ]),
    draw("Fsync latency", duration, [
      { name: "p99", values: history.p99, area: true },
      { name: "median", values: history.median },
    ]),
    draw("Network traffic per second", size, [
      { name: "sent", values: history.sent_bytes, area: true },
      { name: "received", values: history.received_bytes },
    ]),
    draw("Memory used", size, [{ name: "keys and values", values: history.key_bytes, area: true }]),
    draw("Clients", number, [{ name: "connected", values: history.clients, area: true }]),
    draw("Log entries per second", short, [{ name: ["entry", "entries"], values: history.log_entries, area: true }]),
  );
}
