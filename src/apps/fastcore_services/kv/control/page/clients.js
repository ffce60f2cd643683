// Who is connected.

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
      ? h("p", { class: "card empty" }, "Nobody is connected.")
      : table(
          ["Client", "Last command", "Quiet for", "Connected for", "Unread", ""],
          found.map((one) => ({
            key: String(one.id),
            cells: [
              [
                h("b", {}, one.name || one.address),
                h("small", { class: "soft" }, [one.name && one.address, one.library].filter(Boolean).join(" · ")),
              ],
              h("code", {}, one.command),
              duration(one.idle),
              duration(one.age),
              one.waiting ? badge(`${short(one.waiting)}B`, "warn") : "–",
              h("button", { class: "danger", onclick: () => close(one) }, "Disconnect…"),
            ],
          })),
          "number",
        ),
    status.clients > found.length &&
      h("p", { class: "soft" }, `These are ${found.length} of ${status.clients}; CLIENT LIST has all.`),
  ];
}

const close = (one) =>
  openDialog({
    title: `Disconnect ${one.name || one.address}?`,
    danger: true,
    action: "Disconnect",
    text: "What it has begun ends. Most clients connect again by themselves.",
    run: () => remove(["clients", String(one.id)]).then(() => "Disconnected."),
  });
