// The rate limits page.

import { get } from "./api.js";
import { badge, h } from "./dom.js";
import { empty, head } from "./elements.js";
import { number } from "./format.js";
import { formatLimit } from "./labels.js";
import { spanOf, spans } from "./spans.js";
import { table } from "./table.js";
import { trafficCharts } from "./traffic.js";

export async function limits({ query }) {
  const span = spanOf(query);
  const [{ limits, redis, table: keys }, series] = await Promise.all([get(["limits"]), get(["statistics"], { span: span.name })]);
  const row = (limit) => ({
    key: limit.name,
    cells: [
      [h("b", {}, limit.name), limit.dry_run && badge("dry run", "warn")],
      formatLimit(limit),
      limit.by?.join(", ") || "global",
      limit.shared ? "Redis" : "local",
      h("a", { href: "#/routes?" + new URLSearchParams({ search: limit.name }) }, number(limit.routes.length)),
      number(limit.requests.admitted),
      limit.dry_run ? `${number(limit.requests.dry_run)} (dry run)` : number(limit.requests.refused),
    ],
  });
  return () => [
    head(
      "Rate limits",
      redis?.unreachable && h("span", { id: "redis", class: "badge bad" }, "Redis is unreachable"),
      spans("#/limits", span),
    ),
    limits.length
      ? [
          trafficCharts(series, span, ["limits"]),
          table(["Name", "Limit", "Key", "Storage", "Routes", "Admitted", "Refused"], limits.map(row), "number"),
          h("p", { class: "soft" }, `Keys in use: ${number(keys.live)} of ${number(keys.capacity)}.`),
        ]
      : empty("No rate limits are configured."),
  ];
}
