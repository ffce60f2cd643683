// The command console, which works like redis-cli.

import { h, show } from "./dom.js";
import { buttons, head } from "./elements.js";
import { send, userButtons } from "./store.js";

const ENTRIES_MAX = 50;
const HISTORY_MAX = 100;
const HISTORY_KEY = `kv-history:${location.pathname}`;
const MAY_HAVE_SECRET = /auth|hello|setuser|requirepass|migrate/i; // Like redis-cli, do not save these commands.
const HELP = "Enter runs a command, Up and Down recall earlier ones, and CLEAR empties the output. For help on a command such as GET, enter COMMAND DOCS GET.";

const history = JSON.parse(sessionStorage.getItem(HISTORY_KEY) ?? "[]");
let entries = [];
let user;
let db = 0;
let count = 0;
let recalled = history.length; // The index of the history entry in the input field.
let draft = "";
let running = Promise.resolve();

export async function commands(route, session) {
  if (user !== session.user) [user, db] = [session.user, 0]; // The new user may not be allowed to use SELECT.
  return () => [
    head("Command console", buttons(userButtons(session.user))),
    h("section", { class: "card terminal", id: "terminal" }, terminal()),
    h("p", { class: "soft" }, HELP),
  ];
}

const prompt = (db) => (db ? `[${db}]>` : ">");

const terminal = () => [
  h(
    "pre",
    { role: "log", "aria-label": "Output", tabindex: 0 },
    entries.length === 0 && h("span", { class: "soft" }, "Try PING, INFO or GET key."),
    entries.map(({ id, db, line, output, is_error: isError, notes = [] }) =>
      h(
        "div",
        { "data-key": id },
        h("b", {}, `${prompt(db)} ${line}`),
        h("div", { class: isError && "bad" }, output ?? "…"),
        notes.map((note) => h("div", { class: "soft" }, note)),
      ),
    ),
  ),
  h(
    "form",
    { onsubmit },
    h("code", {}, prompt(db)),
    // An input element would join pasted lines into one command, with a different meaning.
    h("textarea", { name: "command", rows: 1, "aria-label": "Command", autocapitalize: "off", autocorrect: "off", spellcheck: "false", onkeydown }),
    h("button", { class: "primary" }, "Run"),
  ),
];

function redraw() {
  const element = document.getElementById("terminal");
  if (!element) return;
  show(element, terminal());
  element.firstChild.scrollTop = element.firstChild.scrollHeight;
}

function onkeydown(event) {
  const field = event.target;
  if (event.isComposing || event.shiftKey) return;
  if (event.key === "Enter") {
    event.preventDefault();
    field.form.requestSubmit();
  }
  const step = { ArrowUp: -1, ArrowDown: 1 }[event.key];
  if (!step || field.value.includes("\n") || recalled + step < 0 || recalled + step > history.length) return;
  event.preventDefault();
  if (recalled === history.length) draft = field.value;
  recalled += step;
  field.value = history[recalled] ?? draft;
}

function onsubmit(event) {
  event.preventDefault();
  const field = event.target.elements.command;
  const lines = field.value.split("\n").filter((line) => line.trim());
  field.value = "";
  field.focus();
  // Commands run one at a time, so that each sees the effects and the database of the previous one.
  running = running.then(() => runLines(lines));
  remember(lines);
}

function remember(lines) {
  for (const line of lines) if (line !== history.at(-1) && line.length < 10_000) history.push(line);
  history.splice(0, history.length - HISTORY_MAX);
  recalled = history.length;
  sessionStorage.setItem(HISTORY_KEY, JSON.stringify(history.filter((line) => !MAY_HAVE_SECRET.test(line))));
}

async function runLines(lines) {
  for (const [index, line] of lines.entries()) {
    const entry = { id: ++count, db, line };
    entries = [...entries.slice(1 - ENTRIES_MAX), entry];
    redraw();
    Object.assign(entry, await run(line));
    const skipped = entry.is_error ? lines.length - index - 1 : 0;
    if (skipped) entry.notes = [...(entry.notes ?? []), `The remaining ${skipped === 1 ? "line was" : `${skipped} lines were`} not run.`];
    redraw();
    if (skipped) return;
  }
}

async function run(line) {
  if (/^\s*help\b/i.test(line)) return { output: HELP };
  if (/^\s*clear\s*$/i.test(line)) {
    entries = [];
    return {};
  }
  try {
    const { db: selected, ...result } = await send(["commands"], { command: line, db });
    db = selected;
    return result;
  } catch (error) {
    return { output: `(error) ${error.message}`, is_error: true };
  }
}
