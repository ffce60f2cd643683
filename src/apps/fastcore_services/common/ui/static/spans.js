// The time range selector of the charts.

import { h } from "./dom.js";

const SPANS = { "5m": [300, "5 minutes"], "1h": [3600, "1 hour"], "24h": [86400, "1 day"] };

/** Returns the time range that the page's query selects: its name for /statistics, and its length in seconds. */
export function spanOf(query) {
  const name = SPANS[query.get("span")] ? query.get("span") : "5m";
  return { name, seconds: SPANS[name][0] };
}

/** Renders a link to the current page for each time range. */
export const spans = (url, current) =>
  h(
    "nav",
    { class: "spans", "aria-label": "Time" },
    Object.entries(SPANS).map(([span, [, name]]) =>
      h("a", { href: `${url}?span=${span}`, "aria-current": span === current.name && "true" }, name),
    ),
  );
