// The route explainer. Its input stays out of the page's URL and the browser's history, because it may hold credentials.

import { post } from "./api.js";
import { h } from "./dom.js";
import { head } from "./elements.js";
import { routeLink } from "./labels.js";

let input = { method: "GET", url: "", headers: "", client: "", listener: "" };
let outcome = {};

export async function explain() {
  const field = (name, label, properties) =>
    h("label", {}, label, h("input", { name, value: input[name], autocomplete: "off", spellcheck: "false", ...properties }));
  return () => [
    head("Explain a request"),
    h("p", { class: "soft" }, "See how the active configuration would handle a request. Nothing is sent to an upstream."),
    h(
      "form",
      { class: "card fields", onsubmit },
      field("method", "Method", { required: true }),
      field("url", "URL or path", { required: true, placeholder: "https://example.com/api/orders" }),
      field("client", "Client address", { placeholder: "127.0.0.1" }),
      field("listener", "Listener", { placeholder: "chosen by the URL" }),
      h("label", { class: "full" }, "Headers, one per line", h("textarea", { name: "headers", rows: 2, spellcheck: "false", placeholder: "Name: value" }, input.headers)),
      h("div", { class: "buttons full" }, h("button", { class: "primary" }, "Explain")),
    ),
    h("div", { id: "explanation", "aria-live": "polite" }, result(outcome)),
  ];
}

function result({ pending, error, route, sections = {} }) {
  if (pending) return h("p", { class: "soft" }, "Explaining…");
  if (error) return h("p", { class: "bad", role: "alert" }, error);
  return Object.entries(sections).map(([title, lines]) =>
    h("section", { class: "card" }, h("h2", {}, title), title === "Route" && route ? routeLink(route) : h("pre", {}, lines.join("\n"))),
  );
}

async function onsubmit(event) {
  event.preventDefault();
  const submitted = (input = Object.fromEntries(new FormData(event.target)));
  const report = (next) => {
    if (input !== submitted) return; // A later request has replaced this one.
    outcome = next;
    dispatchEvent(new Event("changed"));
  };
  report({ pending: true });
  const body = {
    method: input.method.trim(),
    url: input.url.trim(),
    headers: input.headers.split(/\r?\n/).filter((line) => line.trim()),
    client: input.client.trim() || null,
    listener: input.listener.trim() || null,
  };
  report(await post(["explain"], body).catch((error) => ({ error: error.message })));
}
