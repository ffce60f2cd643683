// The landing page's card for the application that `fastcore up` runs.

import { badge, h } from "./dom.js";
import { tiles } from "./elements.js";
import { duration, number } from "./format.js";
import { table } from "./table.js";

// Worst first. Two of them are not states of a process, but what users get from one that is running.
const KINDS = { exited: "bad", restarting: "bad", "not responding": "bad", "not listening": "bad", failing: "bad", starting: "warn", slow: "warn", running: "good" };
const STATES_BY_PROBLEM = { ProcessDown: "failing", GatewayUpstreamDown: "failing", GatewayErrors: "failing", GatewaySlow: "slow" };

/** Renders the processes in the /status response of the console's gateway, and links to its failed and slow requests. */
export function applicationCard({ processes, totals }, problems) {
  const own = processes.filter(({ role }) => role === "application");
  if (!own.length) return null;
  const states = [...own.map((process) => process.state), ...problems.map(({ name }) => STATES_BY_PROBLEM[name])];
  const state = Object.keys(KINDS).find((one) => states.includes(one));
  return h(
    "section",
    { class: `card instance application ${KINDS[state] === "bad" ? "failure" : ""}`, "data-key": "/application" },
    h("div", { class: "head" }, h("h2", {}, "Application"), h("span", { class: `badge ${KINDS[state]}` }, state)),
    table(["Process", "State", "Uptime", "Restarts", "Last exit"], own.map(row)),
    totals &&
      tiles([
        [number(totals.requests), ["request", "requests"]],
        [number(totals.errors), "failed requests (5xx)", { href: "#/requests/failed" }],
        [duration(totals.p99), "p99 (slow requests)", { href: "#/requests/slow" }],
      ]),
  );
}

const row = ({ name, command, state, pid, started_at: started, restarts, last_exit: lastExit }) => ({
  key: name,
  cells: [
    [h("b", {}, name), h("small", { class: "soft" }, command)],
    badge(state, KINDS[state]),
    pid ? duration(Math.max(0, Date.now() / 1000 - started)) : "–",
    number(restarts),
    lastExit ?? "–",
  ],
});
