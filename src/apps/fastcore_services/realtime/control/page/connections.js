// The connection list and connection detail pages.

import { get, page, remove } from "./api.js";
import { openDialog } from "./dialog.js";
import { badge, h } from "./dom.js";
import { buttons, empty, facts, head } from "./elements.js";
import { moment, number, size } from "./format.js";
import { searchForm } from "./search.js";
import { table } from "./table.js";

const transport = (one) => `${one.transport ?? "websocket"}, ${one.protocol ?? "json"}`;
const anonymous = () => h("span", { class: "soft" }, "anonymous");

export async function connections({ query }) {
  const filters = { user: query.get("user"), slow: query.get("slow") };
  const { found, after } = await page(["connections"], { ...filters, limit: "50", after: query.get("after") });
  const next = new URLSearchParams(Object.entries({ ...filters, after }).filter(([, value]) => value));
  return () => [
    head(
      filters.slow ? "Slow connections" : "Connections",
      filters.user &&
        found.length > 0 &&
        h("button", { class: "danger", onclick: () => disconnectUser(filters.user) }, `Disconnect all of ${filters.user}…`),
    ),
    searchForm("term", filters.user, "User or client ID", (term) => searchLink(term.trim())),
    found.length === 0
      ? empty(emptyMessage(filters))
      : table(
          ["Client ID", "User", "Address", "Transport", "Connected", "Subscriptions", "Lag", "Worker", ""],
          found.map((one) => ({
            key: one.client,
            cells: [
              h("a", { href: `#/connection/${encodeURIComponent(one.client)}` }, h("code", {}, one.client)),
              one.user ? h("a", { href: userLink(one.user) }, one.user) : anonymous(),
              one.address || "–",
              transport(one),
              unixTime(one.connected_at),
              number(one.channels),
              one.behind_bytes ? badge(size(one.behind_bytes), "warn") : "–",
              one.worker,
              h("button", { class: "danger", onclick: () => disconnect(one) }, "Disconnect…"),
            ],
          })),
        ),
    after && h("p", {}, h("a", { class: "button", href: `#/connections?${next}` }, "Next page")),
  ];
}

const userLink = (user) => `#/connections?${new URLSearchParams({ user })}`;

const emptyMessage = ({ user, slow }) =>
  slow
    ? "No slow connections."
    : user
      ? `${user} is not connected.`
      : "No connections. Clients connect at /connection/websocket.";

/** Returns the link for a search term: the client's page for a client ID, and otherwise the user's connections. */
function searchLink(term) {
  if (/^[0-9a-f]{8}-[0-9a-f-]{27}$/.test(term)) return `#/connection/${term}`;
  return term ? userLink(term) : "#/connections";
}

export async function connection({ about }) {
  const one = await get(["connections", about]);
  return () => [
    head(
      one.user || "Anonymous client",
      one.behind_bytes > 0 && badge(`${size(one.behind_bytes)} behind`, "warn"),
      buttons(h("button", { class: "danger", onclick: () => disconnect(one, "#/connections") }, "Disconnect…")),
    ),
    facts({
      "Client ID": h("code", {}, one.client),
      Address: one.address || "–",
      Transport: transport(one),
      Connected: unixTime(one.connected_at),
      Worker: one.worker,
      Expires: expiry(one.expires),
      "Connection info": one.info && h("code", {}, one.info),
    }),
    one.subscriptions.length === 0
      ? empty("No subscriptions.")
      : table(
          ["Channel", "Delivery", "Expires"],
          one.subscriptions.map((sub) => ({
            key: sub.channel,
            cells: [
              h("a", { href: `#/channel/${encodeURIComponent(sub.channel)}` }, sub.channel),
              [sub.positioned ? "positioned" : "best effort", sub.server_side && ", server-side"],
              expiry(sub.expires),
            ],
          })),
        ),
  ];
}

const unixTime = (seconds) => (seconds ? moment(new Date(seconds * 1000).toISOString()) : "–");
const expiry = (seconds) => (seconds ? unixTime(seconds) : "never");

const DISCONNECT_WARNING = "The client will not reconnect automatically, but reloading its page connects it again.";

function disconnect({ client, user }, then) {
  openDialog({
    title: `Disconnect ${user || "this client"}?`,
    danger: true,
    action: "Disconnect",
    text: DISCONNECT_WARNING,
    run: async () => {
      await remove(["connections", client]);
      if (then) location.hash = then;
      return "Disconnected.";
    },
  });
}

function disconnectUser(user) {
  openDialog({
    title: `Disconnect all clients of ${user}?`,
    danger: true,
    action: "Disconnect",
    text: DISCONNECT_WARNING,
    run: () => remove(["users", user, "connections"]),
  });
}
