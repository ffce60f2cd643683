// The consumers page: a list that the server searches and pages, with actions on consumers and their keys.

import { get, page, post, put, remove } from "./api.js";
import { dangerButton, openDialog } from "./dialog.js";
import { badge, h } from "./dom.js";
import { buttons, empty, head } from "./elements.js";
import { moment, number } from "./format.js";
import { searchForm } from "./search.js";
import { table } from "./table.js";
import { usageLink } from "./usage.js";

const KEY_FIELD = { name: "key", label: "Key", hint: "Leave it empty to generate a key." };
const EXPIRY_HINT = "Such as 2030-02-01 (00:00 UTC) or 2030-02-01T12:00:00Z. Leave it empty for a key that does not expire.";

export async function consumers({ query }) {
  const search = query.get("search") ?? "";
  const plans = await get(["plans"]);
  if (!plans.length) return () => [head("Consumers"), empty("No plans are configured.")];
  const { found, after } = await page(["consumers"], { search, after: query.get("after"), limit: 50 });
  const link = (parameters) => "#/consumers?" + new URLSearchParams({ search, ...parameters });
  return () => [
    head("Consumers", h("button", { onclick: () => create(plans) }, "New consumer")),
    searchForm("search", search, "Name, plan or group", (text) => link({ search: text })),
    found.length
      ? table(["Name", "Plan", "Units used", "Keys", ""], found.map((consumer) => row(consumer, plans)))
      : empty("No consumer was found."),
    after && buttons(h("a", { class: "button", href: link({ after }) }, "Next")),
  ];
}

function row(consumer, plans) {
  const { name, plan, groups, keys, suspended, usage } = consumer;
  const path = ["consumers", name];
  const edit = { title: `Change ${name}`, fields: fields(plans, consumer), action: "Save", run: (values) => put(path, parse(values)) };
  const addKey = {
    title: `Add a key to ${name}`,
    fields: [KEY_FIELD, ...keyFields({})],
    action: "Add",
    run: async (values) => reveal(await post([...path, "keys"], parseKey(values))),
  };
  const resume = { title: `Resume ${name}?`, text: "Its requests are accepted again.", action: "Resume", run: () => put(path, { suspended: false }) };
  const suspend = {
    title: `Suspend ${name}?`,
    text: "Its requests receive 403 until you resume it. It keeps its keys.",
    action: "Suspend",
    run: () => put(path, { suspended: true }),
  };
  return {
    key: name,
    cells: [
      [h("b", {}, name), suspended && badge("suspended", "bad"), h("small", { class: "soft" }, groups.join(", "))],
      [plan, !plans.includes(plan) && badge("not configured", "bad")],
      [
        h("a", { href: usageLink({ consumer: name, by: "day" }) }, `${number(usage.month)} this month`),
        h("small", { class: "soft" }, `${number(usage.day)} today`),
      ],
      keys.map((key) => keyLine(key, [...path, "keys", key.id])),
      buttons(
        dialogButton("Change", edit),
        dialogButton("Add key", addKey),
        suspended ? dialogButton("Resume", resume) : dangerButton("Suspend", suspend),
        removeButton("Delete", `Delete ${name} and revoke its keys?`, path),
      ),
    ],
  };
}

function keyLine(key, path) {
  const { id, label, created, expires, last_used: lastUsed } = key;
  const hasExpired = Date.parse(expires) <= Date.now();
  const edit = { title: `Change the key ${id}`, fields: keyFields(key), action: "Save", run: (values) => put(path, parseKey(values)) };
  return h(
    "div",
    { class: "key", "data-key": id },
    h(
      "div",
      {},
      h("span", { class: "data", title: `Created ${created}` }, id),
      label && ` ${label}`,
      hasExpired && badge("expired", "bad"),
      h("small", { class: "soft" }, lastUsed ? ["used ", moment(lastUsed)] : "never used", expires && [hasExpired ? ", expired " : ", expires ", moment(expires)]),
    ),
    buttons(dialogButton("Edit", edit), removeButton("Revoke", `Revoke the key ${id}?`, path)),
  );
}

const dialogButton = (label, dialog) => h("button", { onclick: () => openDialog(dialog) }, label);
const removeButton = (action, title, path) => dangerButton(action, { title, action, run: () => remove(path) });

const keyFields = ({ label, expires }) => [
  { name: "label", label: "Key's label", value: label },
  { name: "expires", label: "Key's expiry", value: expires, hint: EXPIRY_HINT },
];

// JSON omits an undefined key, which makes the gateway generate one.
const parseKey = ({ key, label, expires }) => ({ key: key || undefined, label, expires: expires.trim() || null });

const fields = (plans, { plan, groups = [], scopes = [] }) => [
  { name: "plan", label: "Plan", value: plan, hint: `One of ${plans.join(", ")}.`, required: true },
  { name: "groups", label: "Groups", value: groups.join(" "), hint: "Separate them with spaces." },
  { name: "scopes", label: "Scopes", value: scopes.join(" ") },
];

const words = (text) => text.split(/[\s,]+/).filter(Boolean);
const parse = ({ plan, groups, scopes }) => ({ plan, groups: words(groups), scopes: words(scopes) });

function create(plans) {
  const run = async ({ name, ...values }) =>
    reveal((await post(["consumers"], { name, ...parse(values), keys: [parseKey(values)] })).keys[0]);
  const name = { name: "name", label: "Name", required: true };
  const all = [name, ...fields(plans, { plan: plans[0] }), KEY_FIELD, ...keyFields({})];
  openDialog({ title: "New consumer", fields: all, action: "Create", run });
}

function reveal({ key }) {
  const shown = [{ name: "generated", label: "Key", value: key, readonly: true }];
  // The timer lets the current dialog close first.
  if (key) setTimeout(() => openDialog({ title: "Copy the key", text: "It is not shown again.", fields: shown, action: "Done", run: () => {} }));
}
