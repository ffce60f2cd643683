// The channel list and channel detail pages.

import { exact, page, post } from "./api.js";
import { openDialog } from "./dialog.js";
import { h } from "./dom.js";
import { buttons, empty, head, tabs, tiles } from "./elements.js";
import { json, number, short } from "./format.js";
import { searchForm } from "./search.js";
import { table } from "./table.js";

const ORDERS = { clients: "Most subscribers", rate: "Most publications", name: "By name" };
const NO_HISTORY = "History is disabled for this channel. Set history_size in its namespace to enable it.";
// `exact` keeps the source text of numbers such as 0.0, so that large integers in publications are not rounded.
const readNumber = (value) => Number(JSON.stringify(value));
const link = (name) => `#/channel/${encodeURIComponent(name)}`;

export async function channels({ query }) {
  const order = ORDERS[query.get("order")] ? query.get("order") : "clients";
  const text = query.get("text");
  const { found, after } = await page(["channels"], { text, order, limit: "50", after: query.get("after") });
  const listLink = (others) =>
    "#/channels?" + new URLSearchParams(Object.entries({ text, order, ...others }).filter(([, value]) => value));
  return () => [
    head("Channels", h("button", { onclick: () => publish("") }, "Publish…")),
    tabs("Order", Object.entries(ORDERS).map(([to, name]) => [listLink({ order: to }), to === order, name])),
    searchForm("text", text, "Filter by name", (text) => listLink({ text })),
    found.length === 0
      ? empty(text ? "No matching channels." : "No active channels.")
      : table(
          ["Channel", "Subscribers", "Publications per second"],
          found.map((one) => ({
            key: one.channel,
            cells: [h("a", { href: link(one.channel) }, one.channel), number(one.clients), short(one.rate)],
          })),
          "number",
        ),
    after && h("p", {}, h("a", { class: "button", href: listLink({ after }) }, "Next page")),
  ];
}

export async function channel({ about }) {
  const one = await exact(["channels", about]);
  const hasHistory = one.settings.history_size;
  return () => [
    head(one.channel, buttons(h("button", { onclick: () => publish(one.channel) }, "Publish…"))),
    tiles([
      [number(one.clients), ["subscriber", "subscribers"]],
      [short(readNumber(one.rate)), ["publication per second", "publications per second"]],
      one.settings.presence && [number(one.presence_count), ["client in presence", "clients in presence"]],
      hasHistory && [number(one.offset), `latest offset (epoch: ${one.epoch || "none"})`],
    ]),
    hasHistory && one.publications.length > 0
      ? table(
          ["Data", "Publisher", "Offset"],
          one.publications.map((pub) => ({
            key: String(pub.offset),
            cells: [h("code", {}, JSON.stringify(pub.data)), pub.info?.user || "–", number(pub.offset)],
          })),
          "number",
        )
      : empty(hasHistory ? "No messages in the history." : NO_HISTORY),
    one.presence.length > 0 &&
      h(
        "section",
        { class: "card" },
        h("h2", {}, "Presence"),
        h(
          "ul",
          {},
          one.presence.map((member) =>
            h(
              "li",
              { "data-key": member.client },
              h("a", { href: `#/connection/${encodeURIComponent(member.client)}` }, member.user || member.client),
              member.conn_info !== undefined && [" ", h("code", {}, JSON.stringify(member.conn_info))],
            ),
          ),
          one.presence_count > one.presence.length && h("li", {}, `and ${one.presence_count - one.presence.length} more`),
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
      { name: "data", label: "JSON", value: '{"text": "test"}', rows: 4, hint: "Sent to all subscribers." },
    ],
    action: "Publish",
    run: async ({ channel, data }) => {
      const { offset } = await post(["channels", channel, "publish"], data);
      return offset ? `Published at offset ${offset}.` : "Published.";
    },
  });
}
