// The charts and totals that the gateway as a whole and each route have in common.

import { charts, logarithmic } from "./chart.js";
import { duration, number, short } from "./format.js";

const ERRORS = { client_errors: ["client (4xx)", "warn"], no_response: ["aborted", "calm"], errors: ["server (5xx)", "bad"] };
const CHARTS = {
  traffic: ["Requests per second", short, { requests: [["request", "requests"]] }],
  errors: ["Errors per second", short, ERRORS],
  latency: ["Latency", duration, { median: ["p50", "calm"], p95: ["p95"], p99: ["p99", "strong"] }, logarithmic],
  cache: ["Cache lookups per second", short, { cache_hits: [["hit", "hits"], "good"], cache_misses: [["miss", "misses"], "calm"] }],
  limits: ["Rate-limited requests per second", short, { rate_limited: ["refused", "warn"] }],
};

/** Renders the charts named in `wanted` from a /statistics response. `span` is the result of `spanOf`. */
export const trafficCharts = (series, span, wanted = Object.keys(CHARTS)) => charts(series, span, wanted.map((name) => CHARTS[name]));

export function hitRatio({ cache_hits: hits, cache_misses: misses }) {
  return hits !== null && misses !== null && hits + misses ? `${Math.round((100 * hits) / (hits + misses))}%` : "–";
}

/** Returns the tile entries for the totals since the gateway started. */
export const totalTiles = (totals) => [
  [number(totals.requests), ["total request", "total requests"], { id: "total" }],
  [number(totals.errors), "total 5xx", { id: "errors", href: "#/requests/failed" }],
  [duration(totals.p99), "overall p99", { id: "p99", href: "#/requests/slow" }],
  [hitRatio(totals), "cache hit ratio", { id: "cached" }],
  [number(totals.rate_limited), "total rate-limited", { id: "refused" }],
];
