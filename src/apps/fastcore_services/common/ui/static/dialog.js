// Asking before something is done, and saying what was done.

import { h } from "./dom.js";

const said = document.getElementById("said");
let timer;

export function say(text, bad = false) {
  said.textContent = text;
  said.className = bad ? "bad" : "";
  clearTimeout(timer);
  timer = setTimeout(() => {
    said.textContent = "";
  }, 6000);
}

/** Carries something out, says so, and has it shown what has become of it. */
export async function act(run, text) {
  try {
    say((await run()) || text);
  } catch (error) {
    say(error.message, true);
  }
  dispatchEvent(new Event("changed"));
}

/** A dialog with a form. run gets the values by name; what it throws is shown, and the dialog stays. danger: it destroys
 *  something, so the way out has the focus. */
export function ask({ title, text, fields = [], action, danger, run }) {
  const problem = h("p", { class: "bad", role: "alert" });
  const go = h("button", { class: danger ? "danger" : "primary" }, action);
  const leave = h("button", { type: "button", onclick: () => dialog.close() }, "Cancel");
  const form = h(
    "form",
    {
      onsubmit: async (event) => {
        event.preventDefault();
        go.disabled = true;
        problem.textContent = "";
        try {
          say((await run(Object.fromEntries(new FormData(form)))) || "Done.");
          dialog.close();
          dispatchEvent(new Event("changed"));
        } catch (error) {
          problem.textContent = error.message;
          go.disabled = false;
        }
      },
    },
    h("h2", { id: "asked" }, title),
    text && h("p", {}, text),
    fields.map(({ name, label, value, hint, rows, ...others }) =>
      h(
        "label",
        {},
        label,
        rows
          ? h("textarea", { name, rows, spellcheck: "false", ...others }, value)
          : h("input", { name, value, autocomplete: "off", spellcheck: "false", ...others }),
        hint && h("small", { class: "soft" }, hint),
      ),
    ),
    problem,
    h("div", { class: "buttons" }, leave, go),
  );
  const dialog = h("dialog", { "aria-labelledby": "asked" }, form);
  dialog.addEventListener("close", () => dialog.remove());
  document.body.append(dialog);
  dialog.showModal();
  if (danger) leave.focus();
}
