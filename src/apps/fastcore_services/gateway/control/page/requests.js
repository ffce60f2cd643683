// The latest failed and slow requests.

import { get } from "./api.js";
import { badge, h } from "./dom.js";
import { empty, head, tabs } from "./elements.js";
import { duration, moment } from "./format.js";
import { routeLink } from "./labels.js";
import { searchForm } from "./search.js";
import { table } from "./table.js";

const KINDS = { failed: "Failed", slow: "Slow (500 ms or more)" };

export const requestUrl = (id) => "#/request/" + encodeURIComponent(id);

export async function requests({ about }) {
  const kind = about === "slow" ? about : "failed";
  const found = await get(["requests", kind]);
  return () => [
    head("Recent requests"),
    tabs("Kind", Object.entries(KINDS).map(([to, name]) => [`#/requests/${to}`, to === kind, name])),
    searchForm("id", "", "Request ID", (id) => requestUrl(id.trim())),
    found.length ? table(["Request", "Status", "Duration", "Route", "When", "IDs"], found.map(row)) : empty(`No ${kind} requests.`),
    h("p", { class: "soft" }, "These are the last 100. The client and the upstream get the request ID in X-Request-ID."),
  ];
}

const note = (...text) => h("small", { class: "soft" }, text);

function reason({ error, grpc_status: grpc, status, upstream }) {
  if (error) return error === "connect" ? "cannot connect to the upstream" : error.replaceAll("_", " ");
  return grpc ? `gRPC status ${grpc}` : status >= 500 && upstream && "from the upstream";
}

export const statusOf = (one) => [
  badge(one.status, one.status >= 500 ? "bad" : one.status >= 400 || reason(one) ? "warn" : "good"),
  " ",
  note(reason(one)),
];

const row = (one) => ({
  key: one.time + one.request_id,
  cells: [
    h("a", { class: "data", href: requestUrl(one.request_id) }, `${one.method} ${one.path}`),
    statusOf(one),
    duration(one.duration_us / 1e6),
    [one.route ? routeLink(one.route) : "–", note(one.upstream)],
    moment(one.time),
    [h("code", {}, one.request_id), one.trace_id && note("trace ", one.trace_id)],
  ],
});
