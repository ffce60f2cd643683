// How much of the past the charts show.

import { h } from "./dom.js";

const SPANS = { "5m": [300, "5 minutes"], "1h": [3600, "1 hour"], "24h": [86400, "1 day"] };

/** Of a page's query: the name that /statistics knows, and seconds. */
export function spanOf(query) {
  const name = SPANS[query.get("span")] ? query.get("span") : "5m";
  return { name, seconds: SPANS[name][0] };
}

/** Links to the same page with another one. */
export const spans = (here, now) =>
  h(
    "nav",
    { class: "spans", "aria-label": "Time" },
    Object.entries(SPANS).map(([span, [, name]]) =>
      h("a", { href: `${here}?span=${span}`, "aria-current": span === now.name && "true" }, name),
    ),
  );
