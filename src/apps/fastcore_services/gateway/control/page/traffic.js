// The charts and totals that the gateway as a whole and each route have in common.

import { chart } from "./chart.js";
import { h } from "./dom.js";
import { duration, number, short } from "./format.js";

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

/** Returns the tile entries for the totals since the gateway started. */
export const totalTiles = (totals) => [
  [number(totals.requests), ["total request", "total requests"], { id: "total" }],
  [number(totals.errors), "total 5xx", { id: "errors" }],
  [duration(totals.p99), "overall p99", { id: "p99" }],
  [hitRatio(totals), "cache hit ratio", { id: "cached" }],
  [number(totals.rate_limited), "total rate-limited", { id: "refused" }],
];
