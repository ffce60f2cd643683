// Human-readable formatting of numbers and times.

import { h } from "./dom.js";

export const number = (n) => (n === null ? "–" : Math.round(n).toLocaleString("en"));

/** Returns the form of `label` that agrees with the displayed `value`. A label is a string or [singular, plural]. */
export const unit = (value, label) => (Array.isArray(label) ? label[String(value) === "1" ? 0 : 1] : label);

/** Formats a count with its unit, such as "1 job" or "2 jobs". */
export const quantity = (n, singular, plural = `${singular}s`) => `${number(n)} ${unit(n, [singular, plural])}`;

const tenths = (value) => Math.round(value * 10) / 10;

/** Divides `n` by `base` until it is smaller than `base` after rounding, and appends the unit that results. */
function scaled(n, base, units) {
  let index = 0;
  for (; tenths(n) >= base && index < units.length - 1; index++) n /= base;
  return tenths(n) + units[index];
}

/** Formats a count or a rate in a few characters, such as 0.02, 7.5, 1234 or 12.3k. */
export function short(n) {
  if (n >= 9999.5) return scaled(n, 1000, ["", "k", "M", "G", "T"]);
  if (n > 0 && n < 0.1) return String(Number(n.toPrecision(1))); // A low rate must not look like no traffic.
  return String(n >= 10 ? Math.round(n) : tenths(n));
}

/** Formats a number of bytes. As in the settings, a KB is 1,024 bytes. */
export const size = (n) => scaled(Math.round(n), 1024, [" B", " KB", " MB", " GB", " TB"]);

export function duration(seconds) {
  if (seconds === null || seconds === undefined) return "–";
  const s = Math.abs(seconds);
  if (s === 0) return "0 s";
  if (s < 0.01) return Math.max(0.1, Math.round(s * 1e4) / 10) + " ms";
  if (s < 1) return Math.round(s * 1000) + " ms";
  if (s < 10) return Math.round(s * 10) / 10 + " s";
  if (s < 120) return Math.round(s) + " s";
  if (s < 7200) return Math.round(s / 60) + " min";
  if (s < 172800) return Math.round(s / 3600) + " h";
  return Math.round(s / 86400) + " d";
}

/** Renders a relative time such as "in 5 min" or "3 s ago", with the absolute time as a tooltip. */
export function moment(text) {
  if (!text) return "–";
  const seconds = (Date.parse(text) - Date.now()) / 1000;
  const label = Math.abs(seconds) < 1 ? "now" : seconds > 0 ? `in ${duration(seconds)}` : `${duration(seconds)} ago`;
  return h("time", { datetime: text, title: new Date(text).toLocaleString() }, label);
}

export const bytes = (kb) => size(kb * 1024);

export const json = (value) => JSON.stringify(value, null, 2);
