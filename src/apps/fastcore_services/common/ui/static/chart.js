// Lines over time. Pointing at one chart (or arrow keys) shows the same moment in all of them.

import { h } from "./dom.js";

const WIDTH = 600,
  HEIGHT = 100;
let pointed = null; // a place on the time axis, from 0 to 1

/** lines: [{name, values, area}]; times in ms; span in seconds; format says a value; scale is linear unless given. */
export function chart({ title, times, span, lines, format, scale = linear }) {
  const end = times.length ? times[times.length - 1] : Date.now();
  const start = end - span * 1000;
  const at = (time) => ((time - start) / (end - start)) * WIDTH;
  const { top, half, height } = scale(Math.max(0, ...lines.flatMap((line) => line.values)));
  const place = pointed === null ? times.length - 1 : nearest(times, start + pointed * (end - start));
  const point = (to) => {
    pointed = to;
    dispatchEvent(new Event("pointed"));
  };
  const value = (line) => (place < 0 || line.values[place] === null ? "–" : format(line.values[place]));
  return h(
    "figure",
    { class: "chart card" },
    h(
      "figcaption",
      {},
      h("h2", {}, title),
      h("span", { class: "soft" }, pointed === null || place < 0 ? "" : new Date(times[place]).toLocaleTimeString()),
    ),
    h(
      "ul",
      { class: "legend" },
      lines.map((line, i) => h("li", { class: `line${i + 1}` }, h("b", {}, value(line)), " ", line.name)),
    ),
    h(
      "div",
      { class: "plot" },
      h("span", { class: "scale top" }, format(top)),
      h("span", { class: "scale half" }, format(half)),
      h(
        "svg",
        {
          viewBox: `0 0 ${WIDTH} ${HEIGHT}`,
          preserveAspectRatio: "none",
          tabindex: 0,
          role: "img",
          "aria-label": `${title}: ${lines.map((line) => `${line.name} ${value(line)}`).join(", ")}`,
          onpointermove: (event) => point(event.offsetX / event.currentTarget.clientWidth),
          onpointerleave: () => point(null),
          onkeydown: (event) => {
            const step = { ArrowLeft: -0.02, ArrowRight: 0.02 }[event.key];
            if (step) point(Math.min(1, Math.max(0, (pointed ?? 1) + step)));
            else if (event.key === "Escape") point(null);
          },
        },
        h("path", { class: "grid", d: `M0 0H${WIDTH}M0 ${HEIGHT / 2}H${WIDTH}M0 ${HEIGHT}H${WIDTH}` }),
        lines.map((line, i) =>
          h(
            "g",
            { class: `line${i + 1}` },
            line.area && h("path", { class: "area", d: trace(times, line.values, at, height, true) }),
            h("path", { d: trace(times, line.values, at, height) }),
          ),
        ),
        pointed !== null && place >= 0 && h("path", { class: "moment", d: `M${at(times[place])} 0V${HEIGHT}` }),
      ),
    ),
    h("div", { class: "axis soft" }, h("span", {}, ago(span)), h("span", {}, "now")),
  );
}

/** A small one without anything around it; room: for so many values. */
export function spark(values, room) {
  const most = Math.max(1, ...values),
    places = Math.max(room, values.length);
  const times = values.map((_, i) => places - values.length + i);
  const at = (place) => (place / (places - 1)) * WIDTH,
    height = (value) => value / most;
  return h(
    "svg",
    { class: "spark line1", viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", "aria-hidden": "true" },
    h("path", { class: "area", d: trace(times, values, at, height, true) }),
    h("path", { d: trace(times, values, at, height) }),
  );
}

/** Where nothing is known there is a gap; a single value is a dot. */
function trace(times, values, at, height, closed = false) {
  let made = "",
    first = null,
    last = null;
  const close = () => {
    if (closed && first !== null) made += `L${last} ${HEIGHT}L${first} ${HEIGHT}Z`;
    first = null;
  };
  values.forEach((value, i) => {
    if (value === null) return close();
    const x = at(times[i]).toFixed(1),
      y = ((1 - height(value)) * HEIGHT).toFixed(1);
    made += first === null ? `M${x} ${y}h.1` : `L${x} ${y}`;
    first ??= x;
    last = x;
  });
  close();
  return made;
}

function nearest(times, wanted) {
  let found = -1;
  times.forEach((time, i) => {
    if (found < 0 || Math.abs(time - wanted) < Math.abs(times[found] - wanted)) found = i;
  });
  return found;
}

/** Up to the next of 1, 2, 5, 10, 20 ... times a power of ten. */
function linear(most) {
  const power = 10 ** Math.floor(Math.log10(most || 1));
  const top = [1, 2, 5, 10].find((step) => step * power >= most) * power;
  return { top, half: top / 2, height: (value) => value / top };
}

/** For seconds, from a millisecond on: one job that took long does not hide how long the others take. */
export function logarithmic(most) {
  const least = 0.001;
  const top = 0.1 * 100 ** Math.max(0, Math.ceil(Math.log10((most || least) / 0.1) / 2));
  return {
    top,
    half: Math.sqrt(least * top),
    height: (value) => Math.max(0, Math.log(value / least) / Math.log(top / least)),
  };
}

const ago = (seconds) => (seconds < 3600 ? `${seconds / 60} min` : `${seconds / 3600} h`) + " ago";
