// The key browser: the list of keys, and the value of one key.

import { dangerButton, openDialog } from "./dialog.js";
import { badge, h } from "./dom.js";
import { buttons, empty, facts, head } from "./elements.js";
import { duration, number, quantity, size } from "./format.js";
import { breadcrumbs, prefixes } from "./prefixes.js";
import { send, userButtons } from "./store.js";
import { table } from "./table.js";

const TYPES = ["string", "list", "set", "zset", "hash", "stream"];
const INDENT_MAX = 20;
const NAME_SHOWN = 200; // The number of characters of a key's name in a list or a title.

// The name is a query parameter, because it may be empty or consist of dots.
const link = (page, parameters) =>
  `#/${page}?${new URLSearchParams(Object.entries(parameters).filter(([, value]) => value))}`;
const shorten = (key) => (key === "" ? "(empty name)" : !key.trim() ? "(blank name)" : key.length > NAME_SHOWN ? `${key.slice(0, NAME_SHOWN)}…` : key);
const ttl = ({ ttl_ms: ms, error }) => (error ? "–" : ms === null ? "no expiry" : duration(Number(ms) / 1000));
const type = (info) => [info.type ?? "–", info.leaderless && badge(`leaderless ${info.leaderless}`)];
const memory = (info) => (info.memory_bytes === null ? "–" : size(info.memory_bytes));
const refresh = () => dispatchEvent(new Event("changed"));

function length({ type, length }) {
  if (length === null) return "–";
  const [one, many] = { string: ["byte"], hash: ["field"], list: ["element"], stream: ["entry", "entries"] }[type] ?? ["member"];
  return quantity(length, one, many);
}

export async function keys({ query }, session) {
  const filter = { pattern: query.get("pattern") ?? "", type: query.get("type") ?? "", db: query.get("db") ?? "0" };
  const cursor = query.get("cursor") ?? "";
  const [page, groups] = await Promise.all([send(["keys", "scan"], { ...filter, cursor }), !cursor && prefixes(filter)]);
  const none = page.cursor ? "No keys match so far." : cursor ? "No more keys match." : "No keys match.";
  return () => [
    head("Keys", buttons(userButtons(session.user))),
    filterForm(filter, session.databases),
    breadcrumbs(filter),
    groups && groups(),
    page.warnings.map((warning) => h("p", { class: "bad", role: "alert" }, warning)),
    page.keys.length === 0
      ? empty(none)
      : table(
          ["Key", "Type", "TTL", "Length", "Memory"],
          page.keys.map((info) => ({ cells: [keyLink(info, filter), type(info), ttl(info), length(info), memory(info)] })),
          "number",
        ),
    pager("keys", filter, cursor, page.cursor, page.keys.length ? "Next page" : "Continue scanning"),
  ];
}

function keyLink({ key, type, error }, filter) {
  const name = h("span", { class: "data" }, shorten(key));
  return [
    type ? h("a", { href: link("key", { name: key, ...filter }) }, name) : name,
    error && h("small", { class: "soft" }, error),
  ];
}

function filterForm(filter, databases) {
  const onsubmit = (event) => {
    event.preventDefault();
    const target = link("keys", Object.fromEntries(new FormData(event.target)));
    if (target === location.hash) refresh();
    else location.hash = target;
  };
  const select = (name, label, options) =>
    h(
      "select",
      { name, "aria-label": label },
      options.map(([value, text]) => h("option", { value, selected: value === filter[name] }, text)),
    );
  const label = "Pattern, such as user:*";
  return h(
    "form",
    { class: "search", role: "search", onsubmit, "data-key": JSON.stringify(filter) },
    h("input", { type: "search", name: "pattern", value: filter.pattern, placeholder: label, "aria-label": label, autocomplete: "off" }),
    select("type", "Type", [["", "All types"], ...TYPES.map((name) => [name, name])]),
    databases > 1 && select("db", "Database", Array.from({ length: databases }, (_, db) => [String(db), `Database ${db}`])),
    h("button", {}, "Scan"),
  );
}

const pager = (page, parameters, cursor, next, label = "Next page") =>
  buttons(
    cursor && h("a", { class: "button", href: link(page, parameters) }, "First page"),
    next && h("a", { class: "button", href: link(page, { ...parameters, cursor: next }) }, label),
  );

export async function key({ query }) {
  const filter = { pattern: query.get("pattern"), type: query.get("type"), db: query.get("db") ?? "0" };
  const target = { key: query.get("name") ?? "", db: filter.db };
  const cursor = query.get("cursor") ?? "";
  const { info, columns, rows, cursor: next } = await send(["keys", "value"], { ...target, cursor });
  return () => [
    h("p", {}, h("a", { href: link("keys", filter) }, "← Keys")),
    h(
      "div",
      { class: "head" },
      h("h1", { class: "data" }, shorten(info.key)),
      buttons(
        h("button", { onclick: refresh }, "Refresh"),
        (!info.leaderless || info.leaderless === "register") &&
          h("button", { onclick: () => changeTtl(target, info) }, "Change TTL…"),
        deleteButton(target, link("keys", filter)),
      ),
    ),
    facts({ Type: type(info), Database: target.db, TTL: ttl(info), Length: length(info), Memory: memory(info) }),
    info.key.length > NAME_SHOWN &&
      h("details", { class: "card" }, h("summary", {}, "Full name"), h("pre", { tabindex: 0 }, info.key)),
    columns[0] === "Value"
      ? h(
          "section",
          { class: "card" },
          h("h2", {}, cursor || next ? `Value, from byte ${number(Number(cursor))}` : "Value"),
          h("pre", { tabindex: 0 }, cell(rows[0][0])),
          indentJson(rows[0][0].text) && h("details", {}, h("summary", {}, "As stored"), h("pre", {}, rows[0][0].text)),
        )
      : rows.length === 0
        ? empty(next || cursor ? "This page has no elements." : "The value has no elements.")
        : table(columns, rows.map((row) => ({ cells: row.map(cell) }))),
    pager("key", { name: target.key, ...filter }, cursor, next),
  ];
}

/** Indents a JSON object or array, or returns null for other text. It copies each token, so no number is rounded. */
function indentJson(text) {
  try {
    if (!(JSON.parse(text) instanceof Object)) return null;
  } catch {
    return null;
  }
  let depth = 0;
  const newline = () => "\n" + "  ".repeat(Math.min(depth, INDENT_MAX));
  return text.replace(/"(?:\\.|[^"\\])*"|\{\s*\}|\[\s*\]|[{}[\],:]|\s+/g, (token) => {
    depth += "{[".includes(token) - "]}".includes(token);
    if (["{", "[", ","].includes(token)) return token + newline();
    return "]}".includes(token) ? newline() + token : token === ":" ? ": " : token.trim();
  });
}

const cell = ({ text, is_escaped: isEscaped, omitted_bytes: omitted }) => [
  text === "" ? badge("empty") : h("span", { class: "data" }, indentJson(text) ?? text),
  isEscaped && badge("binary"),
  omitted > 0 && badge(quantity(omitted, "more byte"), "warn"),
];

function changeTtl(target, info) {
  openDialog({
    title: `Change the TTL of ${shorten(info.key)}`,
    fields: [
      {
        name: "seconds",
        label: "TTL in seconds",
        value: info.ttl_ms === null ? "" : String((BigInt(info.ttl_ms) + 999n) / 1000n),
        inputmode: "numeric",
        pattern: "[1-9][0-9]*",
        hint: "A positive whole number. Leave it empty to keep the key until it is deleted.",
      },
    ],
    action: "Apply",
    run: async ({ seconds }) => {
      await send(["keys", "expire"], { ...target, seconds: seconds || null });
      return seconds ? "The TTL has been set." : "The key no longer expires.";
    },
  });
}

const deleteButton = (target, list) =>
  dangerButton("Delete…", {
    title: `Delete ${shorten(target.key)}?`,
    text: "The key and its value are deleted permanently.",
    action: "Delete",
    run: async () => {
      await send(["keys", "delete"], target);
      location.hash = list;
      return "The key has been deleted.";
    },
  });
