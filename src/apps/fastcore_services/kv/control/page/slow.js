// Commands that took long.

import { get } from "./api.js";
import { h } from "./dom.js";
import { duration, moment } from "./format.js";
import { table } from "./table.js";

export async function slow() {
  const [found, config] = await Promise.all([get(["slow"]), get(["config"])]);
  return () => [
    h("div", { class: "head" }, h("h1", {}, "Slow commands")),
    found.length === 0
      ? h("p", { class: "card empty" }, `No command has taken longer than ${config["slow.over"].value}.`)
      : table(
          ["Command", "Took", "When", "Client"],
          found.map((one) => ({
            key: String(one.id),
            cells: [
              h("code", {}, one.command.join(" ")),
              duration(one.seconds),
              moment(one.at),
              [one.address, one.name && h("small", { class: "soft" }, one.name)],
            ],
          })),
          "number",
        ),
  ];
}
