// The configuration history, the differences between two configurations, and rollback.

import { get, post } from "./api.js";
import { dangerButton } from "./dialog.js";
import { badge, h } from "./dom.js";
import { buttons, empty, head } from "./elements.js";
import { moment, number } from "./format.js";
import { table } from "./table.js";

const CHANGES_MAX = 500;
const SOURCES = { start: "start", reload: "reload (HUP)", file: "file edit", put: "PUT /config" };

export async function history() {
  const { configurations, workers } = await get(["config", "history"]);
  const active = configurations.at(-1)?.number;
  const running = Object.values(workers);
  const changesLink = (from, to, text) => h("a", { class: "button", href: `#/changes?from=${from}&to=${to}` }, text);
  const row = (entry, i) => ({
    key: entry.number,
    cells: [
      [h("b", {}, `Configuration ${entry.number}`), entry.number === active && badge("active", "good")],
      moment(entry.at),
      (SOURCES[entry.source] ?? entry.source) + (entry.by && ` by ${entry.by}`),
      number(entry.routes),
      running.filter((one) => one === entry.number).length,
      buttons(
        i > 0 && changesLink(configurations[i - 1].number, entry.number, "Changes"),
        entry.number !== active && [changesLink(active, entry.number, "Preview rollback"), rollBackButton(entry.number)],
      ),
    ],
  });
  return () => [
    head("Config history"),
    table(["Configuration", "Activated", "Source", "Routes", "Workers", ""], configurations.map(row).reverse()),
  ];
}

export async function changes({ query }) {
  const { from, to, settings } = await get(["config", "compare"], { from: query.get("from"), to: query.get("to") });
  const value = (setting) => (setting === null ? h("span", { class: "soft" }, "not set") : h("span", {}, JSON.stringify(setting)));
  const isEmpty = (setting) => ["null", "[]", "{}"].includes(JSON.stringify(setting));
  const entries = Object.entries(settings).filter(([, change]) => !isEmpty(change.from) || !isEmpty(change.to));
  const row = ([path, change]) => ({
    key: path,
    cells: [h("b", {}, path), value(change.from), value(change.to)],
  });
  return () => [
    head(`Changes from configuration ${from} to ${to}`, to < from && buttons(rollBackButton(to))),
    entries.length
      ? h("div", { class: "changes" }, table(["Setting", "Before", "After"], entries.slice(0, CHANGES_MAX).map(row)))
      : empty("No visible setting differs."),
    entries.length > CHANGES_MAX && h("p", {}, `The first ${CHANGES_MAX} of ${number(entries.length)} changes are shown.`),
    h("p", { class: "soft" }, "Secrets are masked, so a change of a secret's value is not listed."),
  ];
}

const rollBackButton = (target) =>
  dangerButton("Roll back", {
    title: `Roll back to configuration ${target}?`,
    text: "All workers switch to it without interrupting requests. If the config file is not overwritten, the rollback lasts only until the next reload or restart.",
    fields: [{ name: "save", label: "Overwrite the config file", type: "checkbox", checked: true }],
    action: "Roll back",
    run: async (values) => {
      const { active, number } = await post(["config", "rollback"], { number: target, save: "save" in values });
      location.hash = "#/history";
      return active ? `Configuration ${number} is active.` : "The rollback is not yet active in all workers.";
    },
  });
