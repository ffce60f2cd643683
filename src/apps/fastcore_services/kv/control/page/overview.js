// The overview page: cluster nodes and charts.

import { get } from "./api.js";
import { charts } from "./chart.js";
import { h } from "./dom.js";
import { head, tiles } from "./elements.js";
import { duration, number, short, size } from "./format.js";
import { moving } from "./groups.js";
import { nodes, replicasButton } from "./nodes.js";
import { spanOf, spans } from "./spans.js";

export const COMMANDS = ["Commands per second", short, { commands: [["command", "commands"]], refused_commands: ["refused", "warn"] }];
const CHARTS = [
  COMMANDS,
  ["Fsync latency", duration, { median: ["p50", "calm"], p99: ["p99", "strong"] }],
  ["Network traffic per second", size, { sent_bytes: ["sent"], received_bytes: ["received", "calm"] }],
  ["Memory used", size, { key_bytes: ["keys and values"] }],
  ["Clients", number, { clients: ["connected"] }],
  ["Log entries per second", short, { log_entries: [["entry", "entries"]] }],
];

export async function overview({ query }) {
  const span = spanOf(query);
  const [status, history] = await Promise.all([get(["status"]), get(["statistics"], { span: span.name })]);
  const cluster = "groups" in status ? await get(["cluster"]) : null;
  const isSharded = cluster && status.mode !== "replicated";
  return () => [
    head(cluster ? "Cluster" : "Overview", isSharded && replicasButton(cluster)),
    cluster && [nodes(cluster), isSharded && moving(cluster)],
    h("div", { class: "head" }, h("h2", {}, cluster ? `Node ${cluster.node}` : "Activity"), spans("#/overview", span)),
    tiles(numbers(status)),
    charts(history, span, CHARTS),
  ];
}

const numbers = (status) => [
  [number(status.keys), status.mode === "sharded" ? ["key on this node", "keys on this node"] : ["key", "keys"]],
  status.leaderless_keys && [number(status.leaderless_keys), ["leaderless key or tombstone", "leaderless keys and tombstones"]],
  [size(status.bytes), "memory used"],
  [size(status.log_bytes), "log since last snapshot"],
  [number(status.blocked), ["blocked client", "blocked clients"]],
  [number(status.subscribers), ["subscriber", "subscribers"]],
];
