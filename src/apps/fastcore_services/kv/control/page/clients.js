// The list of connected clients.

import { get, remove } from "./api.js";
import { openDialog } from "./dialog.js";
import { badge, h } from "./dom.js";
import { empty, head } from "./elements.js";
import { duration, size } from "./format.js";
import { table } from "./table.js";

const LISTED_MAX = 100;

export async function clients() {
  // Listing the clients opens a connection, which a concurrent request for the status would count.
  const status = await get(["status"]);
  const found = await get(["clients"]);
  return () => [
    head("Clients"),
    found.length === 0
      ? empty("No clients are connected.")
      : table(
          ["Client", "Last command", "Idle for", "Connected for", "Output buffer", ""],
          found.map((client) => ({
            key: String(client.id),
            cells: [
              [
                h("b", {}, client.name || client.address),
                h("small", { class: "soft" }, details(client)),
              ],
              client.command === "NULL" ? "–" : h("code", {}, client.command),
              duration(client.idle),
              duration(client.age),
              client.output_bytes ? badge(size(client.output_bytes), "warn") : "–",
              h("button", { class: "danger", onclick: () => close(client) }, "Disconnect…"),
            ],
          })),
          "number",
        ),
    found.length === LISTED_MAX &&
      status.clients > found.length &&
      h("p", { class: "soft" }, `Showing ${found.length} of ${status.clients}. CLIENT LIST shows all.`),
  ];
}

const details = (client) => [client.name && client.address, client.library].filter(Boolean).join(" · ");

const close = (client) =>
  openDialog({
    title: `Disconnect ${client.name || client.address}?`,
    danger: true,
    action: "Disconnect",
    text: "Its open transaction and blocked commands are cancelled. Most clients reconnect automatically.",
    run: () => remove(["clients", String(client.id)]).then(() => "Disconnected."),
  });
