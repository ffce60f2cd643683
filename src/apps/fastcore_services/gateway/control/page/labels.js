// One-line descriptions of routes and rate limits, and small elements that several pages use.

import { h } from "./dom.js";

export const routeLink = (name) => h("a", { href: `#/route/${encodeURIComponent(name)}` }, h("b", {}, name));

const RECENT_SECONDS = 300;

/** Returns what is known about a target. The API's `health` is "up" for every target that the gateway would try. */
export function targetState({ health, check, process, connect_failed_ago: failedAgo }) {
  if (health === "down" || ["restarting", "exited", "not listening"].includes(process)) return "down";
  if (check === "healthy") return "up";
  if ((failedAgo ?? Infinity) < RECENT_SECONDS) return "recently failed";
  return process === "running" ? "up" : "not checked";
}

/** Returns the number of targets in `state`, given the /upstreams response. */
export const countTargets = (upstreams, state) =>
  upstreams.flatMap(({ targets }) => targets).filter((target) => targetState(target) === state).length;

export const upstreamsOf = (route) => [route.upstream, route.mirror?.upstream, ...(route.split?.shares ?? []).map((share) => share.upstream)];

export function matches(route) {
  const path = route.exact !== undefined ? "= " + route.exact : route.template || (route.regex !== undefined ? "~ " + route.regex : (route.path || "") + "…");
  return [(route.methods || []).join(","), (route.host || []).join(","), path].filter(Boolean).join(" ");
}

export function destination(route) {
  if (route.split) return route.split.shares.map((share) => `${share.upstream} ${share.weight ?? 1}`).join(", ");
  return route.upstream || (route.redirect ? "redirect" : route.respond ? "static response" : route.static ? "files" : "not found");
}

const FEATURES = { auth: "auth", rate_limits: "limits", cache: "cache", hooks: "hooks", request_json: "JSON", response_json: "JSON", mirror: "mirroring", compress: "compression", cors: "CORS" };
export const features = (route) => [...new Set(Object.keys(FEATURES).filter((key) => route[key] && route[key].length !== 0).map((key) => FEATURES[key]))].join(", ");

export function formatLimit(limit) {
  if (limit.concurrent) return limit.concurrent + " concurrent";
  return `${limit.rate} per ${limit.period || "1s"}${limit.burst ? ", burst " + limit.burst : ""}`;
}
