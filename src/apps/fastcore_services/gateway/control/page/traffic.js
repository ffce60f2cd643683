// The charts and totals that the gateway as a whole and each route have in common.

import { chart } from "./chart.js";
import { h } from "./dom.js";
import { duration, number, short, unit } from "./format.js";

const lines = (series, names) =>
  Object.entries(names).map(([column, name], i) => ({ name, values: series[column], area: i === 0 }));

const CHARTS = {
  traffic: ["Requests per second", short, { requests: ["request", "requests"] }],
  errors: ["Errors per second", short, { client_errors: "client (4xx)", no_response: "aborted", errors: "server (5xx)" }],
  latency: ["Latency", duration, { p99: "p99", p95: "p95", median: "p50" }],
  cache: ["Cache lookups per second", short, { cache_hits: ["hit", "hits"], cache_misses: ["miss", "misses"] }],
  limits: ["Rate-limited requests per second", short, { rate_limited: "refused" }],
};

/** Renders the charts named in `wanted` from a /statistics response. `span` is the result of `spanOf`. */
export function charts(series, span, wanted = Object.keys(CHARTS)) {
  const times = series.at.map(Date.parse);
  const draw = ([title, format, names]) => chart({ title, times, span: span.seconds, format, lines: lines(series, names) });
  return h("div", { class: "charts" }, wanted.map((name) => draw(CHARTS[name])));
}

export function hitRatio({ cache_hits: hits, cache_misses: misses }) {
  return hits !== null && misses !== null && hits + misses ? `${Math.round((100 * hits) / (hits + misses))}%` : "–";
}

/** Renders a row of tiles from [id, title, value] entries. */
export const tiles = (entries) =>
  h(
    "div",
    { class: "tiles" },
    entries.map(([id, title, value]) => h("div", { class: "tile card" }, h("b", { id }, value), unit(value, title))),
  );

/** Returns the tile entries for the totals since the gateway started. */
export const totalTiles = (totals) => [
  ["total", ["total request", "total requests"], number(totals.requests)],
  ["errors", "total 5xx", number(totals.errors)],
  ["p99", "overall p99", duration(totals.p99)],
  ["cached", "cache hit ratio", hitRatio(totals)],
  ["refused", "total rate-limited", number(totals.rate_limited)],
];
