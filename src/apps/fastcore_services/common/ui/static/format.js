// Human-readable formatting of numbers and times.

import { h } from "./dom.js";

export const number = (n) => Math.round(n).toLocaleString("en");

export function short(n) {
  const tenths = (value) => String(Math.round(value * 10) / 10);
  if (n >= 1e6) return tenths(n / 1e6) + "M";
  if (n >= 1e4) return tenths(n / 1e3) + "k";
  return n >= 10 ? String(Math.round(n)) : tenths(n);
}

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

export const bytes = (kb) => (kb >= 1 << 20 ? (kb / (1 << 20)).toFixed(1) + " GB" : Math.round(kb / 1024) + " MB");

export const json = (value) => JSON.stringify(value, null, 2);
