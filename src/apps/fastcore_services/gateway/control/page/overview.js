// The overview page: totals, charts of all traffic, the busiest routes and the workers.

import { get } from "./api.js";
import { badge, h } from "./dom.js";
import { head, section, tiles } from "./elements.js";
import { duration, number } from "./format.js";
import { countTargets } from "./labels.js";
import { combinedNote, routeTable } from "./routes.js";
import { spanOf, spans } from "./spans.js";
import { table } from "./table.js";
import { totalTiles, trafficCharts } from "./traffic.js";

export async function overview({ query }) {
  const span = spanOf(query);
  const [status, series, busiest, upstreams] = await Promise.all([
    get(["status"]),
    get(["statistics"], { span: span.name }),
    get(["statistics", "routes"], { sort: "requests", limit: 5 }),
    get(["upstreams"]),
  ]);
  const targets = upstreams.flatMap((upstream) => upstream.targets);
  const open = upstreams.filter((upstream) => (upstream.breaker ?? "closed") !== "closed").length;
  const alert = (text, kind = "bad") => h("a", { class: `badge ${kind}`, href: "#/upstreams" }, text);
  const targetAlert = ([state, kind]) => {
    const count = countTargets(upstreams, state);
    return count > 0 && alert(`Targets ${state}: ${count} of ${targets.length}`, kind);
  };
  return () => [
    head(
      "Overview",
      Object.entries({ down: "bad", "recently failed": "warn", "not checked": "" }).map(targetAlert),
      open > 0 && alert(`Open circuit breakers: ${open}`),
      spans("#/overview", span),
    ),
    tiles([
      ...totalTiles(busiest.totals),
      [status.workers.filter((worker) => !worker.draining).length, ["worker", "workers"], { id: "workers" }],
      [duration(status.uptime_seconds), "uptime", { id: "uptime" }],
    ]),
    trafficCharts(series, span),
    busiest.configured > 0 && section("routes", "Busiest routes", routeTable(busiest.routes)),
    combinedNote(busiest),
    section(
      "processes",
      "Workers",
      table(
        ["Process ID", "Connections", "Requests"],
        status.workers.map(({ pid, draining, connections, requests }) => ({
          key: pid,
          cells: [[h("b", {}, pid), draining && badge("draining", "warn")], number(connections), number(requests)],
        })),
        "number",
      ),
    ),
  ];
}
