// Who is connected.

import { get, page, remove } from "./api.js";
import { openDialog } from "./dialog.js";
import { badge, h } from "./dom.js";
import { moment, number } from "./format.js";
import { table } from "./table.js";

const size = (n) => (n >= 1 << 20 ? `${(n / (1 << 20)).toFixed(1)} MB` : `${Math.ceil(n / 1024)} KB`);
const nobody = () => h("span", { class: "soft" }, "nobody in particular");

export async function connections({ query }) {
  const chosen = { user: query.get("user"), slow: query.get("slow") };
  const { found, after } = await page(["connections"], { ...chosen, limit: "50", after: query.get("after") });
  const next = new URLSearchParams(Object.entries({ ...chosen, after }).filter(([, value]) => value));
  return () => [
    h(
      "div",
      { class: "head" },
      h("h1", {}, chosen.slow ? "Slow connections" : "Connections"),
      chosen.user &&
        found.length > 0 &&
        h("button", { class: "danger", onclick: () => dismissUser(chosen.user) }, `Disconnect all of ${chosen.user}…`),
    ),
    search(chosen),
    found.length === 0
      ? h("p", { class: "card empty" }, none(chosen))
      : table(
          ["Client", "User", "Channels", "Behind", "Worker", ""],
          found.map((one) => ({
            key: one.client,
            cells: [
              h("a", { href: `#/connection/${encodeURIComponent(one.client)}` }, h("code", {}, one.client)),
              one.user ? h("a", { href: userLink(one.user) }, one.user) : nobody(),
              number(one.channels),
              one.behind_bytes ? badge(size(one.behind_bytes), "warn") : "–",
              one.worker,
              h("button", { class: "danger", onclick: () => dismiss(one) }, "Disconnect…"),
            ],
          })),
        ),
    after && h("p", {}, h("a", { class: "button", href: `#/connections?${next}` }, "Next page")),
  ];
}

const userLink = (user) => `#/connections?${new URLSearchParams({ user })}`;

const none = ({ user, slow }) =>
  slow
    ? "Everybody reads as fast as he is sent to."
    : user
      ? `${user} is not connected.`
      : "Nobody is connected. Clients come to /connection/websocket.";

/** By user, or straight to a client by his id. */
function search({ user }) {
  return h(
    "form",
    {
      class: "search",
      role: "search",
      onsubmit: (event) => {
        event.preventDefault();
        const wanted = new FormData(event.target).get("wanted").trim();
        location.hash = /^[0-9a-f]{8}-[0-9a-f-]{27}$/.test(wanted)
          ? `#/connection/${wanted}`
          : wanted
            ? userLink(wanted)
            : "#/connections";
      },
    },
    h("input", {
      type: "search",
      name: "wanted",
      value: user,
      placeholder: "User, or id of a client",
      "aria-label": "User, or id of a client",
      autocomplete: "off",
    }),
    h("button", {}, "Find"),
  );
}

export async function connection({ about }) {
  const one = await get(["connections", about]);
  return () => [
    h(
      "div",
      { class: "head" },
      h("h1", {}, one.user || "A client without a user"),
      one.behind_bytes > 0 && badge(`${size(one.behind_bytes)} behind`, "warn"),
      h(
        "div",
        { class: "buttons" },
        h("button", { class: "danger", onclick: () => dismiss(one, "#/connections") }, "Disconnect…"),
      ),
    ),
    h(
      "section",
      { class: "card" },
      h(
        "dl",
        {},
        h("dt", {}, "Client"),
        h("dd", {}, h("code", {}, one.client)),
        h("dt", {}, "Worker"),
        h("dd", {}, one.worker),
        h("dt", {}, "Expires"),
        h("dd", {}, expiry(one.expires)),
        one.info && [h("dt", {}, "Others see"), h("dd", {}, h("code", {}, one.info))],
      ),
    ),
    one.subscriptions.length === 0
      ? h("p", { class: "card empty" }, "He has subscribed to nothing.")
      : table(
          ["Channel", "How", "Expires"],
          one.subscriptions.map((sub) => ({
            key: sub.channel,
            cells: [
              h("a", { href: `#/channel/${encodeURIComponent(sub.channel)}` }, sub.channel),
              [sub.positioned ? "nothing may be missing" : "as it comes", sub.given && ", given by the server"],
              expiry(sub.expires),
            ],
          })),
        ),
  ];
}

const expiry = (seconds) => (seconds ? moment(new Date(seconds * 1000).toISOString()) : "never");

const RETURNS = "His program is told not to come back by itself. A page that is loaded again connects again.";

function dismiss({ client, user }, then) {
  openDialog({
    title: `Disconnect ${user || "this client"}?`,
    danger: true,
    action: "Disconnect",
    text: RETURNS,
    run: async () => {
      await remove(["connections", client]);
      if (then) location.hash = then;
      return "Disconnected.";
    },
  });
}

function dismissUser(user) {
  openDialog({
    title: `Disconnect all clients of ${user}?`,
    danger: true,
    action: "Disconnect",
    text: RETURNS,
    run: () => remove(["users", user, "connections"]),
  });
}
