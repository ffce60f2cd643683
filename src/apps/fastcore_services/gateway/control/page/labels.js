// One-line descriptions of routes, upstreams and rate limits.

export function matches(route) {
  const hosts = route.host ? [route.host] : route.hosts || [];
  const path = route.exact !== undefined ? "= " + route.exact : route.template || (route.regex !== undefined ? "~ " + route.regex : (route.path || "") + "…");
  return [(route.methods || []).join(","), hosts.join(","), path].filter(Boolean).join(" ");
}

export function state(upstream) {
  const words = [];
  if (upstream.breaker && upstream.breaker !== "closed") words.push("breaker " + upstream.breaker);
  if (upstream.adaptive) words.push(`concurrency limit ${upstream.adaptive.limit} per worker`);
  if (upstream.waiting) words.push(upstream.waiting + " queued");
  return words.join(", ");
}

export function health(target) {
  if (target.ejected_for) return target.health + ", ejected";
  return target.breaker && target.breaker !== "closed" ? `${target.health}, breaker ${target.breaker}` : target.health;
}

export function destination(route) {
  if (route.split) return route.split.shares.map((share) => `${share.upstream} ${share.weight ?? 1}`).join(", ");
  return route.upstream || (route.redirect ? "redirect" : route.respond ? "static response" : route.static ? "files" : "");
}

const FEATURES = { auth: "auth", rate_limits: "limits", cache: "cache", hooks: "hooks", request_json: "JSON", response_json: "JSON", mirror: "mirroring", compress: "compression", cors: "CORS" };
export const features = (route) => [...new Set(Object.keys(FEATURES).filter((key) => route[key] && route[key].length !== 0).map((key) => FEATURES[key]))].join(", ");

export function formatLimit(limit) {
  if (limit.concurrent) return limit.concurrent + " concurrent";
  return `${limit.rate} per ${limit.period || "1s"}${limit.burst ? ", burst " + limit.burst : ""}`;
}
