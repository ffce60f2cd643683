// The upstreams page: the state of each target, its health checks, the circuit breakers and the responses by status.

import { get } from "./api.js";
import { badge, h } from "./dom.js";
import { empty, head, section } from "./elements.js";
import { duration, number } from "./format.js";
import { targetState } from "./labels.js";
import { searchForm } from "./search.js";
import { table } from "./table.js";

const SHOWN_MAX = 50;
const KINDS = { up: "good", healthy: "good", closed: "good", down: "bad", unhealthy: "bad", open: "bad", "not checked": "" };

const state = (value, text = value) => (value === undefined ? "–" : badge(text.replace("_", "-"), KINDS[value] ?? "warn"));
const isFailing = ({ breaker = "closed", targets }) =>
  breaker !== "closed" || targets.some((target) => ["down", "recently failed"].includes(targetState(target)));

export async function upstreams({ query }) {
  const search = query.get("search") ?? "";
  const all = await get(["upstreams"]);
  const text = ({ name, targets }) => [name, ...targets.map(({ address }) => address)].join("\n").toLowerCase();
  const found = all.filter((one) => text(one).includes(search.toLowerCase())).sort((a, b) => isFailing(b) - isFailing(a));
  return () => [
    head("Upstreams"),
    searchForm("search", search, "Name or target address", (search) => "#/upstreams?" + new URLSearchParams({ search })),
    found.length ? found.slice(0, SHOWN_MAX).map(upstreamSection) : empty(all.length ? "No upstream matches." : "No upstreams are configured."),
    found.length > SHOWN_MAX &&
      h("p", { class: "soft" }, `The first ${SHOWN_MAX} of ${number(found.length)} upstreams are shown, failing ones first.`),
  ];
}

const STATUS_KINDS = { 4: "warn", 5: "bad" };

/** Renders a labelled row of counts with their shares. `describe` returns the text and the kind of a count's badge. */
function shares(label, counts, describe) {
  const total = counts.reduce((sum, { count }) => sum + count, 0);
  const badges = counts.map((row) => {
    const [text, kind] = describe(row);
    const percent = ((100 * row.count) / total).toFixed(1);
    return badge(`${text}: ${number(row.count)} (${percent}%)`, kind);
  });
  return total > 0 && h("p", {}, h("span", { class: "soft" }, label), badges);
}

const describeResponse = ({ code, source }) => [source === "gateway" ? `${code}, no response` : code, STATUS_KINDS[Math.floor(code / 100)]];
const describeCall = ({ code }) => [code, code === "OK" ? "" : "warn"];

/** Renders one element of the /upstreams response. */
export function upstreamSection({ name, balance, breaker, adaptive, waiting, targets, responses, grpc_calls: calls = [] }) {
  const title = [
    `Upstream ${name}`,
    badge(balance),
    breaker && state(breaker, `breaker ${breaker}`),
    adaptive && badge(`concurrency limit ${number(adaptive.limit)}`),
    waiting > 0 && badge(`${number(waiting)} queued`, "warn"),
  ];
  const rows = targets.map((target) => ({
    key: target.address,
    cells: [
      h("code", {}, target.address),
      state(targetState(target), target.ejected_for ? `ejected for ${duration(target.ejected_for)}` : undefined),
      state(target.check),
      target.priority ? `${target.weight} (backup)` : target.weight,
      ...[target.connections, target.in_use, target.requests, target.connect_failures].map(number),
      target.connect_failed_ago === null ? "–" : `${duration(target.connect_failed_ago)} ago`,
    ],
  }));
  const titles = ["Target", "Health", "Health check", "Weight", "Connections", "In use", "Requests", "Connect failures", "Last failure"];
  return section(`upstream-${name}`, title, [
    rows.length ? table(titles, rows, "number") : empty("No address has been resolved."),
    shares("Responses since the start", responses, describeResponse),
    shares("gRPC calls since the start", calls, describeCall),
  ]);
}
