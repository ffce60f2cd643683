// The analytics' page: charts that move on as each window is complete.

import { post } from "./api.js";
import { connect } from "./channels.js";
import { chart, logarithmic } from "./chart.js";
import { act } from "./dialog.js";
import { h, show } from "./dom.js";
import { duration, number, short } from "./format.js";
import { person } from "./person.js";

const SPAN = 300; // seconds shown
const PAGE = 300; // as many publications as come at a time
const SALE = 400;

const { user, token } = await person();
const windows = new Map(); // by their end
const channel = connect(token).newSubscription("stats:shop");
channel.on("publication", ({ data }) => take([data]));
channel.on("subscribed", async () => {
  const { publications } = await channel.history({ limit: PAGE, reverse: true }).catch(() => ({ publications: [] }));
  take(publications.map(({ data }) => data));
});
channel.subscribe();
addEventListener("pointed", draw);
draw();

function take(told) {
  for (const one of told) if (one?.at && one.tumbling && one.sliding) windows.set(one.at, one);
  const first = Math.max(...windows.keys()) - SPAN * 1000;
  for (const at of windows.keys()) if (at < first) windows.delete(at);
  draw();
}

function draw() {
  const shown = [...windows.values()].sort((one, other) => one.at - other.at);
  const last = shown.at(-1);
  const times = shown.map(({ at }) => at);
  const line = (name, value, area) => ({ name, area, values: shown.map((one) => value(one) ?? null) });
  const slow = (place) => (one) => one.tumbling.ms[place] / 1000 || null;
  show(
    document.getElementById("main"),
    h(
      "div",
      { class: "head" },
      h("h1", {}, "The shop, now"),
      h(
        "div",
        { class: "buttons" },
        h("button", { onclick: () => visit("/hats", 1) }, "Look at a hat"),
        h("button", { class: "primary", onclick: () => visit("/sale", SALE) }, "Start a sale"),
      ),
    ),
    last ? tiles(last.sliding, shown) : h("p", { class: "card empty" }, "The first window is complete in a few seconds."),
    h(
      "div",
      { class: "charts" },
      chart({
        title: "Views a second",
        times,
        span: SPAN,
        format: short,
        lines: [
          line("now", ({ tumbling }) => tumbling.views / tumbling.seconds, true),
          line("last minute", ({ sliding }) => sliding.views / sliding.seconds),
        ],
      }),
      chart({
        title: "Time until a page is there",
        times,
        span: SPAN,
        format: duration,
        scale: logarithmic,
        lines: [line("half", slow(0)), line("95 %", slow(1)), line("99 %", slow(2))],
      }),
    ),
    last && pages(last.sliding),
    h(
      "section",
      { class: "card" },
      h("h2", {}, "Send your own"),
      h("p", { class: "soft" }, "One view, or a list of them. `at` says when it was, in seconds since 1970."),
      h("pre", {}, `curl --json '{"page":"/hats","visitor":"ann","ms":42}' ${location.origin}/views`),
    ),
  );
}

function tiles(sliding, shown) {
  const end = shown.at(-1).at - sliding.seconds * 1000;
  const refused = shown.filter(({ at }) => at > end).reduce((sum, { tumbling }) => sum + tumbling.refused, 0);
  return h(
    "div",
    { class: "tiles" },
    [
      [number(sliding.views), "views in a minute"],
      [number(sliding.visitors), "different visitors"],
      [duration(sliding.ms[1] / 1000 || null), "95\u00a0% are quicker"],
      [number(refused), "told too late to count"],
    ].map(([value, name]) => h("div", { class: "card tile" }, h("b", {}, value), name)),
  );
}

function pages({ pages }) {
  const most = Math.max(1, ...pages.map(([, views]) => views));
  return h(
    "section",
    { class: "card" },
    h("h2", {}, "Most seen in the last minute"),
    h(
      "ol",
      { class: "bars" },
      pages.map(([page, views]) =>
        h(
          "li",
          { "data-key": page },
          h("span", {}, page),
          h("meter", { min: 0, max: most, value: views, "aria-label": page }),
          h("b", {}, number(views)),
        ),
      ),
    ),
  );
}

/** As an application would: in one request, however many there are. */
function visit(page, times) {
  const views = Array.from({ length: times }, (_, place) => ({
    page,
    visitor: times > 1 ? `buyer ${place}` : user,
    ms: Math.round(20 + 400 * Math.random() ** 3),
  }));
  act(async () => `${number((await post(["views"], views)).taken)} more to count.`);
}
