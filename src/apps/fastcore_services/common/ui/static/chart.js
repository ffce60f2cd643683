// Time series charts. All charts share one cursor, which the pointer or the arrow keys move.

import { h } from "./dom.js";
import { unit as unitOf } from "./format.js";

const WIDTH = 600,
  HEIGHT = 100;
// The units in which a format may show a value: its own, minutes, hours, days, and KB to TB.
const UNITS = [1, 60, 3600, 86400, 2 ** 10, 2 ** 20, 2 ** 30, 2 ** 40];
let cursor = null; // The cursor's position on the time axis, from 0 to 1.

/**
 * Renders a chart of a /statistics response. `columns` maps each column that is drawn to [name, colour], and the first
 * one is filled. A colour states the meaning: good, warn, bad, or one of calm, plain (the default) and strong.
 */
export function seriesChart(series, span, [title, format, columns, scale]) {
  const lines = Object.entries(columns).map(([column, [name, colour]], i) => ({ name, colour, values: series[column], area: !i }));
  return chart({ title, times: series.at.map(Date.parse), span, lines, format, scale });
}

/** Renders a row of charts, each described as for `seriesChart`. `span` is the result of `spanOf`. */
export const charts = (series, span, descriptions) =>
  h("div", { class: "charts" }, descriptions.map((description) => seriesChart(series, span.seconds, description)));

/**
 * Renders a line chart. `lines` is [{name, values, colour, area}], `times` is in milliseconds and `span` in seconds.
 * `format` converts a value to text. A name may be [singular, plural].
 */
export function chart({ title, times, span, lines, format, scale = linear }) {
  const end = times.length ? times[times.length - 1] : Date.now();
  const start = end - span * 1000;
  const at = (time) => ((time - start) / (end - start)) * WIDTH;
  const all = lines.flatMap((line) => line.values).filter((value) => value !== null);
  const { top, half, height } = scale(Math.max(0, ...all), format, all.every(Number.isInteger));
  const index = cursor === null ? times.length - 1 : nearest(times, start + cursor * (end - start));
  const point = (to) => {
    cursor = to;
    dispatchEvent(new Event("redraw"));
  };
  const value = (line) => (index < 0 || line.values[index] === null ? "–" : format(line.values[index]));
  const name = (line) => unitOf(value(line), line.name);
  return h(
    "figure",
    { class: "chart card" },
    h(
      "figcaption",
      {},
      h("h2", {}, title),
      h("span", { class: "soft" }, cursor === null || index < 0 ? "" : new Date(times[index]).toLocaleTimeString()),
    ),
    h(
      "ul",
      { class: "legend" },
      lines.map((line) => h("li", { class: classOf(line) }, h("b", {}, value(line)), " ", name(line))),
    ),
    h(
      "div",
      { class: "plot" },
      h("span", { class: "scale top" }, format(top)),
      h("span", { class: "scale half" }, half === null ? "" : format(half)),
      h(
        "svg",
        {
          viewBox: `0 0 ${WIDTH} ${HEIGHT}`,
          preserveAspectRatio: "none",
          tabindex: 0,
          role: "img",
          "aria-label": `${title}: ${lines.map((line) => `${value(line)} ${name(line)}`).join(", ")}`,
          onpointermove: (event) => point(event.offsetX / event.currentTarget.clientWidth),
          onpointerleave: () => point(null),
          onkeydown: (event) => {
            const step = { ArrowLeft: -0.02, ArrowRight: 0.02 }[event.key];
            if (step) point(Math.min(1, Math.max(0, (cursor ?? 1) + step)));
            else if (event.key === "Escape") point(null);
          },
        },
        h("path", { class: "grid", d: `M0 0H${WIDTH}M0 ${HEIGHT / 2}H${WIDTH}M0 ${HEIGHT}H${WIDTH}` }),
        lines.map((line) =>
          h(
            "g",
            { class: classOf(line) },
            line.area && h("path", { class: "area", d: trace(times, line.values, at, height, true) }),
            h("path", { class: "dots", d: trace(times, line.values.map(ifIsolated), at, height) }),
            h("path", { d: trace(times, line.values, at, height) }),
          ),
        ),
        cursor !== null && index >= 0 && h("path", { class: "moment", d: `M${at(times[index])} 0V${HEIGHT}` }),
      ),
    ),
    h("div", { class: "axis soft" }, h("span", {}, ago(span)), h("span", {}, "now")),
  );
}

const classOf = ({ colour = "plain" }) => `line-${colour}`;

/** Renders a sparkline that is wide enough for `capacity` values. */
export function spark(values, capacity) {
  const max = Math.max(1, ...values),
    slots = Math.max(capacity, values.length);
  const times = values.map((_, i) => slots - values.length + i);
  const at = (index) => (index / (slots - 1)) * WIDTH,
    height = (value) => value / max;
  return h(
    "svg",
    { class: "spark line-plain", viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", "aria-hidden": "true" },
    h("path", { class: "area", d: trace(times, values, at, height, true) }),
    h("path", { d: trace(times, values, at, height) }),
  );
}

/** Returns the SVG path of a series. A null value leaves a gap, and an isolated value becomes a dot. */
function trace(times, values, at, height, closed = false) {
  let path = "",
    first = null,
    last = null;
  const close = () => {
    if (closed && first !== null) path += `L${last} ${HEIGHT}L${first} ${HEIGHT}Z`;
    first = null;
  };
  values.forEach((value, i) => {
    if (value === null) return close();
    const x = at(times[i]).toFixed(1),
      y = ((1 - height(value)) * HEIGHT).toFixed(1);
    path += first === null ? `M${x} ${y}h.1` : `L${x} ${y}`;
    first ??= x;
    last = x;
  });
  close();
  return path;
}

/** Keeps only a value that has no neighbour. As part of the thin line, it would be almost invisible. */
const ifIsolated = (value, i, values) => ((values[i - 1] ?? values[i + 1] ?? null) === null ? value : null);

function nearest(times, target) {
  let best = -1;
  times.forEach((time, i) => {
    if (best < 0 || Math.abs(time - target) < Math.abs(times[best] - target)) best = i;
  });
  return best;
}

/**
 * Returns a linear scale with round grid values that `format` can show without rounding, so that no label misstates
 * its line. `isWhole` means that the values are counts, for which a line between two integers gets no label.
 */
function linear(max, format, isWhole) {
  const scale = (top, half) => ({ top, half, height: (value) => value / top });
  if (isWhole && max <= 1) return scale(1, null);
  const fits = (half) => (!isWhole || Number.isInteger(half)) && isExact(half, format) && isExact(2 * half, format);
  const candidates = UNITS.flatMap((unit) => {
    const exponent = Math.floor(Math.log10(max / 2 / unit));
    return [0, 1, 2, 3, 4, 5, 6]
      .flatMap((more) => [1, 2, 2.5, 5].map((step) => Number(`${step}e${exponent + more}`) * unit))
      .filter((half) => 2 * half >= max && (unit === 1 || half >= unit) && fits(half));
  });
  // Decimal values come first, but they win only if the series then fills a good part of the chart.
  const half = candidates.find((one) => one <= 1.25 * max) ?? Math.min(...candidates);
  return candidates.length ? scale(2 * half, half) : scale(max, null);
}

/** Returns whether the label of `value` states it exactly, in any of the units and with any decimal prefix. */
function isExact(value, format) {
  const shown = parseFloat(String(format(value)).replaceAll(",", ""));
  return UNITS.some((unit) => {
    const exponent = Math.log10(value / unit / shown);
    return Math.abs(exponent - Math.round(exponent)) < 1e-9;
  });
}

/** Returns a logarithmic scale for seconds, starting at 1 ms, so that an outlier does not flatten the other values. */
export function logarithmic(max) {
  const min = 0.001;
  const top = 0.1 * 100 ** Math.max(0, Math.ceil(Math.log10((max || min) / 0.1) / 2));
  return {
    top,
    half: Math.sqrt(min * top),
    height: (value) => Math.max(0, Math.log(value / min) / Math.log(top / min)),
  };
}

const ago = (seconds) => (seconds < 3600 ? `${seconds / 60} min` : `${seconds / 3600} h`) + " ago";
