// The usage page: the consumers' units and requests by day or month, and their download as CSV.

import { page } from "./api.js";
import { act, showToast } from "./dialog.js";
import { h } from "./dom.js";
import { buttons, empty, head, tabs } from "./elements.js";
import { number, quantity } from "./format.js";
import { table } from "./table.js";

const SHOWN_ROWS = 100;
const DOWNLOAD_PAGE_ROWS = 10_000;
const DOWNLOAD_ROWS_MAX = 1_000_000; // The whole file is kept in memory.
const FIELDS = { consumer: "Consumer", from: "From (2027-01 or 2027-01-31)", to: "To" };
// Where a spreadsheet would see the start of a formula. In many locales, it also splits cells at semicolons.
const FORMULA_START = /(^|;)(?=[\s"]*[-=+@])/g;

export function usageLink(parameters) {
  const given = Object.entries(parameters).filter(([, value]) => value);
  return "#/usage?" + new URLSearchParams(given);
}

export async function usage({ query }) {
  const filter = { by: query.get("by") ?? "month", consumer: query.get("consumer"), from: query.get("from"), to: query.get("to") };
  const { found, after, problem } = await page(["usage"], { ...filter, after: query.get("after"), limit: SHOWN_ROWS }).catch((error) => {
    if (error.status !== 400) throw error;
    return { found: [], problem: error.message }; // The form stays, so that the user can correct it.
  });
  const row = ({ period, consumer, units, requests }) => ({
    key: `${period} ${consumer}`,
    cells: [h("a", { href: usageLink({ ...filter, consumer, by: "day" }) }, h("b", {}, consumer)), period, number(units), number(requests)],
  });
  const list = () =>
    found.length
      ? table(["Consumer", filter.by === "day" ? "Day" : "Month", "Units", "Requests"], found.map(row), "number")
      : empty("No usage was counted in this period.");
  return () => [
    head("Usage", found.length > 0 && h("button", { onclick: () => act(() => download(filter)) }, "Download CSV")),
    tabs("Period", ["month", "day"].map((by) => [usageLink({ ...filter, by }), by === filter.by, `By ${by}`])),
    filterForm(filter),
    problem ? h("p", { class: "bad", role: "alert" }, problem) : list(),
    after && buttons(h("a", { class: "button", href: usageLink({ ...filter, after }) }, "Next")),
    h("p", { class: "soft" }, "Days and months are those of UTC. Without dates, this month is shown."),
  ];
}

function filterForm(filter) {
  const onsubmit = (event) => {
    event.preventDefault();
    location.hash = usageLink({ by: filter.by, ...Object.fromEntries(new FormData(event.target)) });
    dispatchEvent(new Event("changed")); // The same filter again refreshes the numbers.
  };
  const input = ([name, label]) => h("input", { name, value: filter[name], placeholder: label, "aria-label": label, autocomplete: "off" });
  // The key replaces the form when a link changes the filter. A patch would keep what the user has typed.
  return h("form", { class: "search", "data-key": usageLink(filter), onsubmit }, Object.entries(FIELDS).map(input), h("button", {}, "Show"));
}

/** Saves all rows that match `filter`. If any page fails, it throws and saves nothing. */
async function download(filter) {
  const parts = ["period,consumer,units,requests\n"];
  let count = 0;
  let after = null;
  do {
    showToast(`Reading the usage: ${quantity(count, "row")} so far.`);
    const next = await page(["usage"], { ...filter, after, limit: DOWNLOAD_PAGE_ROWS }).catch((error) => {
      throw new Error(`Nothing was downloaded: ${error.message}`);
    });
    count += next.found.length;
    if (count > DOWNLOAD_ROWS_MAX)
      throw new Error(`Nothing was downloaded: there are more than ${number(DOWNLOAD_ROWS_MAX)} rows. Use "fastcore gateway usage".`);
    parts.push(next.found.map(csvLine).join(""));
    after = next.after;
  } while (after);
  const href = URL.createObjectURL(new Blob(parts, { type: "text/csv" }));
  h("a", { href, download: `usage-by-${filter.by}.csv` }).click();
  URL.revokeObjectURL(href);
  return `Downloaded ${quantity(count, "row")}.`;
}

function csvLine({ period, consumer, units, requests }) {
  // A subject comes from a token, so a customer may have chosen it. The apostrophe marks it as text.
  const text = consumer.replace(FORMULA_START, "$1'");
  const cell = /[",\r\n]/.test(text) ? `"${text.replaceAll('"', '""')}"` : text;
  return `${period},${cell},${units},${requests}\n`;
}
