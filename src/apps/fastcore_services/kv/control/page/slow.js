// The slow command log (SLOWLOG).

import { get } from "./api.js";
import { h } from "./dom.js";
import { empty, head } from "./elements.js";
import { duration, moment } from "./format.js";
import { table } from "./table.js";

export async function slow() {
  const entries = await get(["slowlog"]);
  return () => [
    head("Slow log"),
    entries.length === 0
      ? empty("The slow log is empty. It records commands that take longer than slowlog.threshold.")
      : table(
          ["Command", "Duration", "Time", "Client"],
          entries.map((entry) => ({
            key: String(entry.id),
            cells: [
              h("code", {}, entry.command.join(" ")),
              duration(entry.seconds),
              moment(entry.at),
              [entry.address, entry.name && h("small", { class: "soft" }, entry.name)],
            ],
          })),
          "number",
        ),
  ];
}
