// A table, whose rows are cards on a narrow screen.

import { h } from "./dom.js";

/** rows: [{key, cells}]; a cell is text, an element or a list of them. kind: class of all columns but the first, and but a
 *  last one without a title, which is for buttons. */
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
