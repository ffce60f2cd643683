// The building blocks of a page.

import { h } from "./dom.js";
import { unit } from "./format.js";

/** Renders the title of a page, followed by its badges and actions. */
export const head = (title, ...others) => h("div", { class: "head" }, h("h1", {}, title), others);

export const buttons = (...children) => h("div", { class: "buttons" }, children);
export const empty = (text) => h("p", { class: "card empty" }, text);
export const section = (id, title, content) => h("section", { id, "data-key": id }, h("h2", { class: "title" }, title), content);

/** Renders large numbers from [value, label, {id, href}] entries. False entries are skipped. */
export function tiles(entries) {
  const tile = ([value, label, { id, href } = {}]) =>
    h(href ? "a" : "div", { class: "tile card", href }, h("b", { id }, value), unit(value, label));
  return h("div", { class: "tiles" }, entries.filter(Boolean).map(tile));
}

/** Renders an object as a card with a description list. Members that have no value are skipped. */
export function facts(members, title) {
  const known = Object.entries(members).filter(([, value]) => value || value === 0);
  const list = h("dl", {}, known.map(([name, value]) => [h("dt", {}, name), h("dd", {}, value)]));
  return h("section", { class: "card" }, title && h("h2", {}, title), list);
}

/** Renders links to the variants of a page from [href, isCurrent, ...content] entries. False entries are skipped. */
export function tabs(label, entries) {
  const tab = ([href, isCurrent, ...content]) => h("a", { href, "aria-current": isCurrent && "true" }, content);
  return h("nav", { class: "tabs", "aria-label": label }, entries.filter(Boolean).map(tab));
}
