// Groups keys by their prefixes, which end with a colon. Selecting one narrows the pattern to it.

import { path } from "./api.js";
import { showToast } from "./dialog.js";
import { h } from "./dom.js";
import { number } from "./format.js";
import { send } from "./store.js";
import { table } from "./table.js";

const SHOWN_MAX = 100;

const link = (filter, pattern, ...text) => h("a", { class: "data", href: "#" + path(["keys"], { ...filter, pattern }) }, text);

/** Renders links to the prefixes that enclose the pattern. */
export function breadcrumbs(filter) {
  const parts = filter.pattern.match(/[^:]*:/g) ?? [];
  const crumb = (part, i) => [" / ", link(filter, parts.slice(0, i + 1).join("") + "*", part.replace(/\\([*?[])/g, "$1"))];
  return parts.length > 0 && h("p", {}, link(filter, "", "All keys"), parts.map(crumb));
}

/** Counts the keys under a pattern such as user:*, and returns a render function. A request counts only so many keys. */
export async function prefixes(filter) {
  if (!/^((\\.|[^*?[\\])*\*)?$/.test(filter.pattern)) return () => null;
  const counts = new Map();
  let cursor = "";
  async function countMore() {
    const page = await send(["keys", "prefixes"], { ...filter, cursor });
    for (const [prefix, count] of Object.entries(page.counts)) counts.set(prefix, (counts.get(prefix) ?? 0) + count);
    cursor = page.cursor;
  }
  const report = (error) => showToast(`The keys cannot be counted: ${error.message}`, true);
  async function onclick({ target }) {
    target.disabled = true;
    await countMore().catch(report);
    dispatchEvent(new Event("redraw"));
  }
  const row = ([prefix, count]) => ({
    cells: [link(filter, prefix.replace(/[*?[]/g, "\\$&") + "*", prefix), (cursor ? "at least " : "") + number(count)],
  });
  await countMore().catch(report);
  return () => {
    const shared = [...counts].filter(([, count]) => count > 1).sort((a, b) => b[1] - a[1]);
    return shared.length > 0 && [
      table(["Prefix", "Keys"], shared.slice(0, SHOWN_MAX).map(row), "number"),
      cursor && h("p", {}, h("button", { onclick }, "Count more keys")),
    ];
  };
}
