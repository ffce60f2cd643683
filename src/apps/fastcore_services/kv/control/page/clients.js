// The list of connected clients.

import { get, remove } from "./api.js";
import { openDialog } from "./dialog.js";
import { badge, h } from "./dom.js";
import { duration, short } from "./format.js";
import { table } from "./table.js";

export async function clients() {
  const [found, status] = await Promise.all([get(["clients"]), get(["status"])]);
  return () => [
    h("div", { class: "head" }, h("h1", {}, "Clients")),
    found.length === 0
      ? h("p", { class: "card empty" }, "No clients are connected.")
      : table(
          ["Client", "Last command", "Idle for", "Connected for", "Output buffer", ""],
          found.map((client) => ({
            key: String(client.id),
            cells: [
              [
                h("b", {}, client.name || client.address),
                h("small", { class: "soft" }, details(client)),
              ],
              h("code", {}, client.command),
              duration(client.idle),
              duration(client.age),
              client.output_bytes ? badge(`${short(client.output_bytes)}B`, "warn") : "–",
              h("button", { class: "danger", onclick: () => close(client) }, "Disconnect…"),
            ],
          })),
          "number",
        ),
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
