// The gateway's web UI: one page with its traffic, upstreams, routes and rate limits.

import { get, getText } from "./api.js";
import { counters } from "./counters.js";
import { h } from "./dom.js";
import { duration, short } from "./format.js";
import { destination, features, formatLimit, health, matches, state } from "./labels.js";
import { start } from "./shell.js";
import { table } from "./table.js";

const ROWS_MAX = 200;
let latest = null;

const code = (text) => h("code", {}, text);
const styled = (kind, text) => h("span", { class: kind }, text);
const tile = ([id, title, value]) => h("div", { class: "tile card" }, h("b", { id }, value), title);

function section(id, title, columns, items, cells) {
  const rows = items.slice(0, ROWS_MAX).map((item) => ({ cells: cells(item) }));
  const more = items.length > ROWS_MAX && h("p", { class: "soft" }, `and ${items.length - ROWS_MAX} more`);
  return h("section", { id }, h("h2", { class: "title" }, title), table(columns, rows), more);
}

async function overview() {
  const [metrics, status, upstreams, routes, { limits, redis }] = await Promise.all([
    getText(["metrics"]),
    ...["status", "upstreams", "routes", "limits"].map((name) => get([name])),
  ]);
  const previous = latest;
  const current = (latest = { seconds: performance.now() / 1000, ...counters(metrics) });
  const increase = (read) => Math.max(0, (read(current) || 0) - ((previous && read(previous)) || 0));
  const rate = (read) => (previous ? short(increase(read) / (current.seconds - previous.seconds)) : "–");
  const lookups = increase((totals) => totals.hits + totals.misses);
  const tiles = [
    ["rate", "requests/s", rate((totals) => totals.total)],
    ["errors", "5xx responses/s", rate((totals) => totals.failed)],
    ["refused", "rate-limited/s", rate((totals) => totals.refused)],
    ["cached", "cache hit ratio", lookups ? Math.round((100 * increase((t) => t.hits)) / lookups) + " %" : "–"],
    ["streams", "open HTTP/2 streams", short(current.streams)],
    ["total", "total requests", short(current.total)],
    ["uptime", "uptime", duration(status.uptime_seconds)],
    ["workers", "workers", status.workers.length],
  ];
  return () => [
    h("div", { class: "head" }, h("h1", {}, "Overview"), styled("soft", status.version)),
    h("div", { class: "tiles" }, tiles.map(tile)),
    section(
      "upstreams",
      "Upstreams",
      ["Name", "Load balancing", "State", "Target", "Weight", "Connections", "Health"],
      upstreams.flatMap((upstream) => upstream.targets.map((target) => [upstream, target])),
      ([upstream, target]) => [
        upstream.name,
        upstream.balance,
        styled(state(upstream).startsWith("breaker") ? "bad" : "soft", state(upstream)),
        code(target.address),
        target.weight,
        target.connections ?? "–",
        styled({ up: "good", down: "bad" }[target.health] ?? "soft", health(target)),
      ],
    ),
    section("routes", "Routes", ["Name", "Matches", "Destination", "Features", "Requests/s"], routes, (route) => [
      route.name,
      code(matches(route)),
      destination(route),
      features(route),
      rate((totals) => totals.routes.get(route.name)),
    ]),
    limits.length > 0 &&
      section(
        "limits",
        ["Rate limits ", redis?.unreachable && h("span", { id: "redis", class: "bad" }, "Redis is unreachable")],
        ["Name", "Limit", "Key", "Storage", "Admitted/s", "Refused/s"],
        limits,
        (limit) => [
          limit.name,
          formatLimit(limit),
          code(limit.by?.join(", ") || "global"),
          (limit.shared ? "Redis" : "local") + (limit.dry_run ? ", dry run" : ""),
          rate((totals) => totals.limits.get(`${limit.name} admitted`)),
          rate((totals) => totals.limits.get(`${limit.name} ${limit.dry_run ? "dry_run" : "refused"}`)),
        ],
      ),
  ];
}

start("fastcore gateway", { overview: { load: overview } }, () => [{ to: "overview", name: "Overview", here: true }]);
