// The consumers page: a list that the server searches and pages, with actions on consumers and their keys.

import { get, page, post, put, remove } from "./api.js";
import { dangerButton, openDialog } from "./dialog.js";
import { badge, h } from "./dom.js";
import { buttons, empty, head } from "./elements.js";
import { searchForm } from "./search.js";
import { table } from "./table.js";

const KEY_FIELD = { name: "key", label: "Key", hint: "Leave it empty to generate a key." };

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
      ? table(["Name", "Plan", "Groups", "Keys", ""], found.map((consumer) => row(consumer, plans)))
      : empty("No consumer was found."),
    after && buttons(h("a", { class: "button", href: link({ after }) }, "Next")),
  ];
}

function row(consumer, plans) {
  const { name, plan, groups, keys } = consumer;
  const path = ["consumers", name];
  const confirm = (action, title, parts) => dangerButton(action, { title, action, run: () => remove(parts) });
  const edit = { title: `Change ${name}`, fields: fields(plans, consumer), action: "Save", run: (values) => put(path, parse(values)) };
  const add = async ({ key }) => reveal(await post([...path, "keys"], key ? { key } : {}));
  return {
    key: name,
    cells: [
      h("b", {}, name),
      [plan, !plans.includes(plan) && badge("not configured", "bad")],
      groups.join(", "),
      keys.map(({ id, created }) =>
        h("p", {}, h("code", { title: created }, id), " ", confirm("Revoke", `Revoke the key ${id}?`, [...path, "keys", id])),
      ),
      [
        h("button", { onclick: () => openDialog(edit) }, "Change"),
        h("button", { onclick: () => openDialog({ title: `Add a key to ${name}`, fields: [KEY_FIELD], action: "Add", run: add }) }, "Add key"),
        confirm("Delete", `Delete ${name} and revoke its keys?`, path),
      ],
    ],
  };
}

const fields = (plans, { plan, groups = [], scopes = [] }) => [
  { name: "plan", label: "Plan", value: plan, hint: `One of ${plans.join(", ")}.`, required: true },
  { name: "groups", label: "Groups", value: groups.join(" "), hint: "Separate them with spaces." },
  { name: "scopes", label: "Scopes", value: scopes.join(" ") },
];

const words = (text) => text.split(/[\s,]+/).filter(Boolean);
const parse = ({ plan, groups, scopes }) => ({ plan, groups: words(groups), scopes: words(scopes) });

function create(plans) {
  const run = async ({ name, key, ...values }) =>
    reveal((await post(["consumers"], { name, ...parse(values), keys: [key ? { key } : {}] })).keys[0]);
  const name = { name: "name", label: "Name", required: true };
  openDialog({ title: "New consumer", fields: [name, ...fields(plans, { plan: plans[0] }), KEY_FIELD], action: "Create", run });
}

function reveal({ key }) {
  const shown = [{ name: "generated", label: "Key", value: key, readonly: true }];
  // The timer lets the current dialog close first.
  if (key) setTimeout(() => openDialog({ title: "Copy the key", text: "It is not shown again.", fields: shown, action: "Done", run: () => {} }));
}
