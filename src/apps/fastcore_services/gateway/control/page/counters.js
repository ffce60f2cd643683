// Sums the counters of /metrics that the overview shows.

export function counters(text) {
  const totals = { total: 0, failed: 0, refused: 0, hits: 0, misses: 0, streams: 0, routes: new Map(), limits: new Map() };
  const add = (map, key, value) => map.set(key, (map.get(key) || 0) + value);
  for (const line of text.split("\n")) {
    const sample = /^fastcore_gateway_(requests_total|limit_requests_total|cache_hits_total|cache_misses_total|http2_streams)(?:\{(.*)\})? ([0-9.eE+]+)/.exec(line);
    if (!sample) continue;
    const labels = Object.fromEntries([...(sample[2] || "").matchAll(/(\w+)="((?:[^"\\]|\\.)*)"/g)].map((m) => [m[1], m[2]]));
    const value = Number(sample[3]);
    if (sample[1] === "requests_total") {
      totals.total += value;
      if ((labels.code || "").startsWith("5")) totals.failed += value;
      if (labels.route !== undefined) add(totals.routes, labels.route, value);
    } else if (sample[1] === "limit_requests_total") {
      add(totals.limits, labels.limit + " " + labels.outcome, value);
      if (labels.outcome === "refused") totals.refused += value;
    } else totals[{ cache_hits_total: "hits", cache_misses_total: "misses", http2_streams: "streams" }[sample[1]]] += value;
  }
  return totals;
}
