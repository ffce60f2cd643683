// Channels: who listens, and what is said.

import { get, page, post } from "./api.js";
import { openDialog } from "./dialog.js";
import { h } from "./dom.js";
import { json, number, short } from "./format.js";
import { table } from "./table.js";

const ORDERS = { clients: "Most clients", rate: "Most messages", name: "By name" };
const NOT_KEPT = "Messages are not kept here: its namespace has no history_size.";
const link = (name) => `#/channel/${encodeURIComponent(name)}`;

export async function channels({ query }) {
  const order = ORDERS[query.get("order")] ? query.get("order") : "clients";
  const text = query.get("text");
  const { found, after } = await page(["channels"], { text, order, limit: "50", after: query.get("after") });
  const here = (others) =>
    "#/channels?" + new URLSearchParams(Object.entries({ text, order, ...others }).filter(([, value]) => value));
  return () => [
    h("div", { class: "head" }, h("h1", {}, "Channels"), h("button", { onclick: () => publish("") }, "Publish…")),
    h(
      "nav",
      { class: "tabs", "aria-label": "Order" },
      Object.entries(ORDERS).map(([to, name]) =>
        h("a", { href: here({ order: to }), "aria-current": to === order && "true" }, name),
      ),
    ),
    h(
      "form",
      {
        class: "search",
        role: "search",
        onsubmit: (event) => {
          event.preventDefault();
          location.hash = here({ text: new FormData(event.target).get("text") });
        },
      },
      h("input", {
        type: "search",
        name: "text",
        value: text,
        placeholder: "Part of a name",
        "aria-label": "Part of a name",
        autocomplete: "off",
      }),
      h("button", {}, "Find"),
    ),
    found.length === 0
      ? h("p", { class: "card empty" }, text ? "No such channel." : "Nobody listens to anything.")
      : table(
          ["Channel", "Clients", "Messages per second"],
          found.map((one) => ({
            key: one.channel,
            cells: [h("a", { href: link(one.channel) }, one.channel), number(one.clients), short(one.rate)],
          })),
          "number",
        ),
    after && h("p", {}, h("a", { class: "button", href: here({ after }) }, "Next page")),
  ];
}

export async function channel({ about }) {
  const one = await get(["channels", about]);
  const tile = (value, text) => h("div", { class: "tile card" }, h("b", {}, value), text);
  const keeps = one.settings.history_size;
  return () => [
    h(
      "div",
      { class: "head" },
      h("h1", {}, one.channel),
      h("div", { class: "buttons" }, h("button", { onclick: () => publish(one.channel) }, "Publish…")),
    ),
    h(
      "div",
      { class: "tiles" },
      tile(number(one.clients), "clients"),
      tile(short(one.rate), "messages per second"),
      one.settings.presence && tile(number(one.present_count), "can be seen there"),
      keeps && tile(number(one.offset), `messages since it began (${one.epoch || "never"})`),
    ),
    keeps && one.publications.length > 0
      ? table(
          ["Message", "From", "Number"],
          one.publications.map((said) => ({
            key: String(said.offset),
            cells: [h("code", {}, JSON.stringify(said.data)), said.info?.user || "–", number(said.offset)],
          })),
          "number",
        )
      : h("p", { class: "card empty" }, keeps ? "No message, or none that is new enough." : NOT_KEPT),
    one.present.length > 0 &&
      h(
        "section",
        { class: "card" },
        h("h2", {}, "Who is there"),
        h(
          "ul",
          {},
          one.present.map((who) =>
            h(
              "li",
              { "data-key": who.client },
              h("a", { href: `#/connection/${encodeURIComponent(who.client)}` }, who.user || who.client),
              who.conn_info !== undefined && [" ", h("code", {}, JSON.stringify(who.conn_info))],
            ),
          ),
          one.present_count > one.present.length && h("li", {}, `and ${one.present_count - one.present.length} more`),
        ),
      ),
    h("details", { class: "card" }, h("summary", {}, "Settings"), h("pre", {}, json(one.settings))),
  ];
}

function publish(channel) {
  openDialog({
    title: "Publish a message",
    fields: [
      { name: "channel", label: "Channel", value: channel, required: true },
      { name: "data", label: "JSON", value: '{"text": "test"}', rows: 4, hint: "All who have subscribed get it." },
    ],
    action: "Publish",
    run: async ({ channel, data }) => {
      const { offset } = await post(["channels", channel, "publish"], data);
      return offset ? `Published, as number ${offset}.` : "Published.";
    },
  });
}
