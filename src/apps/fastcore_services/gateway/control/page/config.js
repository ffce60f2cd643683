// The gateways with the configuration that each serves, the stored versions, their differences, and rollback.

import { get, post } from "./api.js";
import { dangerButton } from "./dialog.js";
import { badge, h } from "./dom.js";
import { buttons, empty, head, section } from "./elements.js";
import { duration, moment, number } from "./format.js";
import { table } from "./table.js";

const LINES_MAX = 500;
const STATE_KINDS = { current: "good", pending: "warn", silent: "warn", failed: "bad" };
const OWN_FILES = "each gateway's own config file";

export async function configuration() {
  const [{ version, gateways }, stored] = await Promise.all([get(["gateways"]), get(["config", "history"])]);
  const hashes = new Set(gateways.filter(({ state }) => state !== "silent").map(({ hash }) => hash));
  const versions = [{ version: 0, source: OWN_FILES }, ...stored];
  const rows = versions.map((entry, i) => versionRow(entry, versions[i - 1], version));
  return () => [
    head("Configuration", hashes.size > 1 && h("span", { class: "badge bad" }, "The gateways' configurations differ")),
    section("gateways", "Gateways", table(["Gateway", "State", "Version", "Hash"], gateways.map(gatewayRow))),
    gateways
      .filter(({ state }) => state === "failed")
      .map(({ name, error }) => h("section", { class: "card failure" }, h("h2", {}, `${name} cannot apply version ${version}`), h("pre", {}, error))),
    section(
      "versions",
      "Versions",
      stored.length
        ? table(["Version", "Stored", "Source", ""], rows.toReversed())
        : empty(["No version is stored, so each gateway uses its own config file. ", h("code", {}, "fastcore gateway apply FILE"), " stores one."]),
    ),
  ];
}

const gatewayRow = ({ name, state, version, hash, silent_seconds: silence }, i) => ({
  key: `${i} ${name}`, // During an upgrade, two gateways have the same name.
  cells: [
    h("b", {}, name),
    badge(state === "silent" ? `silent for ${duration(silence)}` : state, STATE_KINDS[state]),
    version ?? "–",
    h("code", {}, hash || "–"),
  ],
});

function versionRow({ version, at, source, by, uses_files: usesFiles }, previous, current) {
  const changesLink = (from, to, text) => h("a", { class: "button", href: `#/changes?from=${from}&to=${to}` }, text);
  return {
    key: `version ${version}`,
    cells: [
      [h("b", {}, `Version ${version}`), version === current && badge("current", "good")],
      moment(at),
      [source, by && ` by ${by}`, usesFiles && h("small", { class: "soft" }, OWN_FILES)].filter(Boolean),
      buttons(
        previous?.version === version - 1 && changesLink(previous.version, version, "Changes"),
        version !== current && [changesLink(current, version, "Preview rollback"), rollBackButton(version, current)],
      ),
    ],
  };
}

export async function changes({ query }) {
  const { from, to, diff } = await get(["config", "compare"], { from: query.get("from"), to: query.get("to") });
  const line = (text) => h("span", { class: text.startsWith("+") ? "good" : "bad" }, text + "\n");
  return () => [
    head(`Changes from version ${from} to ${to}`, to < from && buttons(rollBackButton(to, from))),
    diff.length ? h("section", { id: "diff", class: "card" }, h("pre", {}, diff.slice(0, LINES_MAX).map(line))) : empty("No visible setting differs."),
    diff.length > LINES_MAX && h("p", {}, `The first ${LINES_MAX} of ${number(diff.length)} lines are shown.`),
    h("p", { class: "soft" }, "Secrets are masked, so a change of a secret's value is not listed."),
  ];
}

/** Renders the button for a rollback to `target`, which is refused if `current` is no longer the current version. */
const rollBackButton = (target, current) =>
  dangerButton("Roll back", {
    title: `Roll back to version ${target}?`,
    text: target ? "It is stored as a new version, and all gateways switch to it without interrupting requests." : "Each gateway returns to its own config file.",
    action: "Roll back",
    run: async () => {
      const { active, version, gateways } = await post(["config", "rollback"], { version: target }, { "If-Match": `"${current}"` });
      const isEverywhere = active && gateways.every(({ state }) => state === "current");
      location.hash = "#/configuration";
      return isEverywhere ? `All gateways serve version ${version}.` : `Version ${version} is stored, but not every gateway serves it.`;
    },
  });
