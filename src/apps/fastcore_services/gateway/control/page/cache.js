// The response cache page: its size and hit ratio, and purging.

import { get, post } from "./api.js";
import { dangerButton, openDialog } from "./dialog.js";
import { h } from "./dom.js";
import { buttons, empty, head, tiles } from "./elements.js";
import { number, size } from "./format.js";
import { spanOf, spans } from "./spans.js";
import { hitRatio, trafficCharts } from "./traffic.js";

const SELECTORS = {
  url: ["URL", "https://example.com/page?query", "All variants of this URL are purged."],
  prefix: ["Prefix", "https://example.com/images/", "All URLs with this prefix are purged. It must end with /."],
  tag: ["Tag", "product-42", "All responses with this tag in their Cache-Tag header are purged."],
};

export async function cache({ query }) {
  const span = spanOf(query);
  const [cache, series] = await Promise.all([get(["cache"]), get(["statistics"], { span: span.name })]);
  return () => [
    head("Cache", spans("#/cache", span)),
    cache.enabled === false
      ? empty("No route has a cache. Set cache: true on a route to cache its responses.")
      : [
          tiles([
            [hitRatio({ cache_hits: cache.hits, cache_misses: cache.misses }), "cache hit ratio", { id: "cached" }],
            [number(cache.entries), ["entry", "entries"], { id: "entries" }],
            [size(cache.bytes), `used of ${size(cache.capacity)}`, { id: "memory" }],
            [number(cache.evictions), ["eviction", "evictions"], { id: "evictions" }],
          ]),
          trafficCharts(series, span, ["cache"]),
          buttons(Object.keys(SELECTORS).map(purgeButton), purgeAllButton()),
        ],
  ];
}

function purgeButton(kind) {
  const [label, placeholder, hint] = SELECTORS[kind];
  const title = `Purge by ${kind === "url" ? label : kind}`;
  const fields = [
    { name: kind, label, placeholder, hint, required: true },
    { name: "soft", label: "Mark as stale instead of removing", type: "checkbox" },
  ];
  const run = (values) => purge({ [kind]: values[kind].trim(), soft: "soft" in values });
  return h("button", { onclick: () => openDialog({ title, fields, action: "Purge", run }) }, title);
}

const purgeAllButton = () =>
  dangerButton("Purge everything", {
    title: "Purge the whole cache?",
    text: "The upstreams receive all requests until the cache has filled again.",
    action: "Purge",
    run: () => purge({ all: true }),
  });

async function purge(body) {
  const { shared } = await post(["cache", "purge"], body);
  return shared === false ? "Purged on this gateway. The other gateways follow when Redis is available." : "Purged.";
}
