// A table whose rows become cards on narrow screens.

import { h } from "./dom.js";

/**
 * Renders a table. `rows` is [{key, cells}], where a cell is text, an element or a list of those. `kind` is the CSS
 * class of every column except the first and an untitled last column, which holds buttons.
 */
export function table(titles, rows, kind = "") {
  const last = titles.length - 1;
  const classOf = (i) => (i === 0 ? "first" : i === last && !titles[i] ? "last" : kind);
  return h(
    "div",
    { class: "card scroll" },
    h(
      "table",
      {},
      h(
        "thead",
        {},
        h(
          "tr",
          {},
          titles.map((title, i) => h("th", { scope: "col", class: classOf(i) }, title)),
        ),
      ),
      h(
        "tbody",
        {},
        rows.map(({ key, cells }) =>
          h(
            "tr",
            { "data-key": key },
            cells.map((cell, i) =>
              h(
                "td",
                { "data-title": titles[i], class: classOf(i) },
                h("div", {}, cell),
              ),
            ),
          ),
        ),
      ),
    ),
  );
}
