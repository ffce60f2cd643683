// How the node and its cluster are, and what is to be done.

import { get } from "./api.js";
import { chart } from "./chart.js";
import { h } from "./dom.js";
import { duration, number, short } from "./format.js";
import { moving } from "./groups.js";
import { copies, nodes } from "./nodes.js";
import { spanOf, spans } from "./spans.js";

export async function overview({ query }) {
  const span = spanOf(query);
  const [status, troubles, past] = await Promise.all([
    get(["status"]),
    get(["trouble"]),
    get(["statistics"], { span: span.name }),
  ]);
  const cluster = "groups" in status ? await get(["cluster"]) : null;
  return () => [
    h("div", { class: "head" }, h("h1", {}, cluster ? "Cluster" : "Overview"), cluster && copies(cluster)),
    troubles.map(trouble),
    cluster && [nodes(cluster), moving(cluster)],
    h("div", { class: "head" }, h("h2", {}, cluster ? `Node ${cluster.node}` : "Now"), spans("#/overview", span)),
    tiles(status),
    charts(past, span.seconds),
  ];
}

const trouble = ({ what, do: todo, severe }) =>
  h("section", { class: severe ? "card failure" : "card", "data-key": what }, h("h2", {}, what), h("p", {}, todo));

const tiles = (status) =>
  h(
    "div",
    { class: "tiles" },
    [
      [number(status.keys), "keys"],
      [`${short(status.bytes)}B`, "they take in memory"],
      [`${short(status.log_bytes)}B`, "of the log are read at a start"],
      [number(status.blocked), "clients wait for a key"],
      [number(status.subscribers), "clients listen to channels"],
    ].map(([value, text]) => h("div", { class: "tile card" }, h("b", {}, value), text)),
  );

function charts(past, span) {
  const times = past.at.map(Date.parse);
  const draw = (title, format, lines) => chart({ title, times, span, format, lines });
  return h(
    "div",
    { class: "charts" },
    draw("Commands per second", short, [
      { name: "commands", values: past.commands, area: true },
      { name: "refused", values: past.refused_commands },
    ]),
    draw("Time of the disk for what is written", duration, [
      { name: "99 of 100", values: past.p99, area: true },
      { name: "median", values: past.median },
    ]),
    draw("Bytes per second", (n) => `${short(n)}B`, [
      { name: "sent", values: past.sent_bytes, area: true },
      { name: "received", values: past.received_bytes },
    ]),
    draw("Memory of keys", (n) => `${short(n)}B`, [{ name: "keys and values", values: past.key_bytes, area: true }]),
    draw("Clients", number, [{ name: "connected", values: past.clients, area: true }]),
    draw("Entries of the log per second", short, [{ name: "entries", values: past.log_entries, area: true }]),
  );
}
