// The analytics page. Its charts advance whenever a window is published.

import { post } from "./api.js";
import { connect } from "./channels.js";
import { chart, logarithmic } from "./chart.js";
import { act, showToast } from "./dialog.js";
import { h, show } from "./dom.js";
import { buttons, empty, head, tiles } from "./elements.js";
import { duration, number, short } from "./format.js";
import { person } from "./person.js";

const SPAN = 300; // The time range of the charts, in seconds.
const HISTORY_LIMIT = 300; // The number of publications fetched from the history.
const SALE = 400;

const { user, token } = await person();
const windows = new Map(); // Keyed by end time.
const channel = connect(token).newSubscription("stats:shop");
channel.on("publication", ({ data }) => addWindows([data]));
channel.on("subscribed", async () => {
  // The first request starts the simulated shop.
  post(["views"], []).catch((error) => showToast(error.message, true));
  const { publications } = await channel.history({ limit: HISTORY_LIMIT, reverse: true }).catch(() => ({ publications: [] }));
  addWindows(publications.map(({ data }) => data));
});
channel.subscribe();
addEventListener("redraw", draw);
draw();

function addWindows(received) {
  for (const one of received) if (one?.at && one.tumbling && one.sliding) windows.set(one.at, one);
  const first = Math.max(...windows.keys()) - SPAN * 1000;
  for (const at of windows.keys()) if (at < first) windows.delete(at);
  draw();
}

function draw() {
  const shown = [...windows.values()].sort((one, other) => one.at - other.at);
  const last = shown.at(-1);
  const times = shown.map(({ at }) => at);
  const line = (name, colour, value, area) => ({ name, colour, area, values: shown.map((one) => value(one) ?? null) });
  const latency = (index) => (one) => one.tumbling.ms[index] / 1000 || null;
  show(
    document.getElementById("main"),
    head(
      "Live shop traffic",
      buttons(
        h("button", { onclick: () => visit("/hats", 1) }, "View a product"),
        h("button", { class: "primary", onclick: () => visit("/sale", SALE) }, "Start a sale"),
      ),
    ),
    last ? totals(last.sliding, shown) : empty("The first window will appear in a few seconds."),
    h(
      "div",
      { class: "charts" },
      chart({
        title: "Views per second",
        times,
        span: SPAN,
        format: short,
        lines: [
          line("now", "plain", ({ tumbling }) => tumbling.views / tumbling.seconds, true),
          line("last minute", "calm", ({ sliding }) => sliding.views / sliding.seconds),
        ],
      }),
      chart({
        title: "Page load time",
        times,
        span: SPAN,
        format: duration,
        scale: logarithmic,
        lines: [line("median", "calm", latency(0)), line("95 %", "plain", latency(1)), line("99 %", "strong", latency(2))],
      }),
    ),
    last && pages(last.sliding),
    h(
      "section",
      { class: "card" },
      h("h2", {}, "Send your own"),
      h("p", { class: "soft" }, "Post one view or a list. The optional `at` is the event time, in Unix seconds."),
      h("pre", {}, `curl --json '{"page":"/hats","visitor":"ann","ms":42}' ${location.origin}/views`),
    ),
  );
}

function totals(sliding, shown) {
  const end = shown.at(-1).at - sliding.seconds * 1000;
  const rejected = shown.filter(({ at }) => at > end).reduce((sum, { tumbling }) => sum + tumbling.rejected, 0);
  return tiles([
    [number(sliding.views), "views in the last minute"],
    [number(sliding.visitors), "unique visitors"],
    [duration(sliding.ms[1] / 1000 || null), "p95 load time"],
    [number(rejected), "late events rejected"],
  ]);
}

function pages({ pages }) {
  const max = Math.max(1, ...pages.map(([, views]) => views));
  return h(
    "section",
    { class: "card" },
    h("h2", {}, "Top pages in the last minute"),
    h(
      "ol",
      { class: "bars" },
      pages.map(([page, views]) =>
        h(
          "li",
          { "data-key": page },
          h("span", {}, page),
          h("meter", { min: 0, max: max, value: views, "aria-label": page }),
          h("b", {}, number(views)),
        ),
      ),
    ),
  );
}

/** Reports `times` page views in one batched request. */
function visit(page, times) {
  const views = Array.from({ length: times }, (_, index) => ({
    page,
    visitor: times > 1 ? `buyer ${index}` : user,
    ms: Math.round(20 + 400 * Math.random() ** 3),
  }));
  act(async () => `${number((await post(["views"], views)).accepted)} recorded.`);
}
