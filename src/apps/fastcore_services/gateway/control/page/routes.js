// The route list, which the server searches, sorts and pages, and the page of one route.

import { get } from "./api.js";
import { badge, h } from "./dom.js";
import { buttons, empty, facts, head, section, tabs, tiles } from "./elements.js";
import { duration, json, number, short } from "./format.js";
import { destination, features, matches, routeLink, upstreamsOf } from "./labels.js";
import { searchForm } from "./search.js";
import { spanOf, spans } from "./spans.js";
import { table } from "./table.js";
import { hitRatio, totalTiles, trafficCharts } from "./traffic.js";
import { upstreamSection } from "./upstreams.js";

const PAGE_SIZE = 50;
const ORDERS = { "": "Default", requests: "Requests", errors: "5xx", p99: "p99", rate_limited: "Limited" };
const COMBINED =
  "The metrics are full, so some routes are counted together and have no numbers of their own. " +
  "To measure them, raise the metric_series setting and restart the gateway.";

/** Renders the numbers that routes share in a /statistics/routes response, if there are any. */
export const combinedNote = ({ other }) =>
  Object.values(other).some(Boolean) &&
  h("p", { class: "warn" }, `${COMBINED} Requests to those routes: ${number(other.requests)}; 5xx: ${number(other.errors)}.`);

export async function routes({ query }) {
  const search = query.get("search") ?? "";
  const sort = Object.hasOwn(ORDERS, query.get("sort")) ? query.get("sort") : "";
  const offset = Math.max(0, parseInt(query.get("offset")) || 0);
  const page = await get(["statistics", "routes"], { search, sort, offset, limit: PAGE_SIZE });
  const link = (changes) =>
    "#/routes?" + new URLSearchParams(Object.entries({ search, sort, ...changes }).filter(([, value]) => value));
  const end = offset + page.routes.length;
  return () => [
    head("Routes"),
    searchForm("search", search, "Name, host, path, upstream or rate limit", (text) => link({ search: text })),
    tabs("Sort by", Object.entries(ORDERS).map(([key, name]) => [link({ sort: key }), key === sort, name])),
    page.routes.length ? routeTable(page.routes) : empty(page.configured ? "No route matches." : "No routes are configured."),
    buttons(
      h("span", { class: "soft wide" }, end > offset && `${number(offset + 1)} to ${number(end)} of ${number(page.matching)}`),
      offset > 0 && h("a", { class: "button", href: link({ offset: Math.max(0, offset - PAGE_SIZE) }) }, "Previous"),
      end < page.matching && h("a", { class: "button", href: link({ offset: end }) }, "Next"),
    ),
    h("p", { class: "soft" }, `Requests that matched no route: ${number(page.unrouted.requests)}.`),
    combinedNote(page),
  ];
}

/** Renders the `routes` of a /statistics/routes response. */
export function routeTable(items) {
  const titles = ["Requests/s", "Requests", "5xx", "p99", "Cache hit ratio", "Rate-limited"];
  const numbers = ({ totals, rates }) => [
    short(rates.requests),
    number(totals.requests),
    totals.errors ? h("a", { class: "bad", href: "#/requests/failed" }, number(totals.errors)) : "0",
    duration(totals.p99),
    hitRatio(totals),
    number(totals.rate_limited),
  ];
  const summary = (route) => h("small", { class: "soft" }, `${matches(route)} → ${destination(route)}`);
  return table(
    ["Route", ...titles],
    items.map((item) => ({
      key: item.route.name,
      cells: [[routeLink(item.route.name), !item.totals && badge("not measured", "warn"), summary(item.route)], ...(item.totals ? numbers(item) : titles.map(() => "–"))],
    })),
    "number",
  );
}

export async function route({ about, query }) {
  if (!about) return routes({ query });
  const span = spanOf(query);
  const [series, page, upstreams] = await Promise.all([
    get(["statistics"], { span: span.name, route: about }),
    get(["statistics", "routes"], { name: about, limit: 1 }),
    get(["upstreams"]),
  ]);
  const [{ route, totals, rate_limits }] = page.routes;
  const wanted = ["traffic", "errors", "latency", route.cache && "cache", rate_limits.length && "limits"].filter(Boolean);
  const details = {
    Matches: matches(route),
    Destination: destination(route),
    Features: features(route),
    "Rate limits": rate_limits.join(", "),
  };
  return () => [
    head(`Route ${about}`, spans(`#/route/${encodeURIComponent(about)}`, span)),
    facts(details),
    totals ? [tiles(totalTiles(totals)), trafficCharts(series, span, wanted)] : empty(COMBINED),
    upstreams.filter(({ name }) => upstreamsOf(route).includes(name)).map(upstreamSection),
    section("settings", "Settings", h("section", { class: "card" }, h("pre", {}, json(route)))),
  ];
}
