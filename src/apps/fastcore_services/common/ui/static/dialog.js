// Modal dialogs and toast notifications.

import { h } from "./dom.js";
import { buttons } from "./elements.js";

const toast = document.getElementById("toast");
let timer;

export function showToast(text, isError = false) {
  toast.textContent = text;
  toast.className = isError ? "bad" : "";
  clearTimeout(timer);
  timer = setTimeout(() => {
    toast.textContent = "";
  }, 6000);
}

/** Runs an action, shows its result or error in a toast, and refreshes the page. */
export async function act(run, text) {
  try {
    showToast((await run()) || text);
  } catch (error) {
    showToast(error.message, true);
  }
  dispatchEvent(new Event("changed"));
}

/**
 * Opens a modal form. `run` receives the field values by name; if it throws, the dialog shows the error and stays open.
 * `danger` marks a destructive action, and focuses the Cancel button.
 */
export function openDialog({ title, text, fields = [], action, danger, run }) {
  const problem = h("p", { class: "bad", role: "alert" });
  const submit = h("button", { class: danger ? "danger" : "primary" }, action);
  const cancel = h("button", { type: "button", onclick: () => dialog.close() }, "Cancel");
  const form = h(
    "form",
    {
      onsubmit: async (event) => {
        event.preventDefault();
        submit.disabled = true;
        problem.textContent = "";
        try {
          showToast((await run(Object.fromEntries(new FormData(form)))) || "Done.");
          dialog.close();
          dispatchEvent(new Event("changed"));
        } catch (error) {
          problem.textContent = error.message;
          submit.disabled = false;
        }
      },
    },
    h("h2", { id: "dialog-title" }, title),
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
    buttons(cancel, submit),
  );
  const dialog = h("dialog", { "aria-labelledby": "dialog-title" }, form);
  dialog.addEventListener("close", () => dialog.remove());
  document.body.append(dialog);
  dialog.showModal();
  if (danger) cancel.focus();
}

/** Renders a button for a destructive action. Clicking it asks for confirmation by passing `dialog` to `openDialog`. */
export const dangerButton = (label, dialog) =>
  h("button", { class: "danger", onclick: () => openDialog({ ...dialog, danger: true }) }, label);
