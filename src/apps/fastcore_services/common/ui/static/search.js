// The search form of a list.

import { h } from "./dom.js";

/** Renders a form with one search field. Submitting it navigates to the URL fragment that `linkFor(text)` returns. */
export function searchForm(name, value, label, linkFor) {
  const onsubmit = (event) => {
    event.preventDefault();
    location.hash = linkFor(new FormData(event.target).get(name));
  };
  return h(
    "form",
    { class: "search", role: "search", onsubmit },
    h("input", { type: "search", name, value, placeholder: label, "aria-label": label, autocomplete: "off" }),
    h("button", {}, "Find"),
  );
}
