// The list of problems, which heads the console.

import { h } from "./dom.js";
import { duration } from "./format.js";

const KINDS = { critical: "bad", warning: "warn" };
// The page on which to look further, for the problems that have a better one than the instance's first.
const PAGES = {
  GatewayErrors: "requests/failed",
  GatewayGrpcErrors: "requests/failed",
  GatewaySlow: "requests/slow",
  GatewayUpstreamDown: "upstreams",
  GatewayEndpointDown: "upstreams",
  TasksFailing: "jobs/retries",
  TasksJobStuck: "jobs/leased",
  TasksDeadJobsIncreasing: "jobs/dead",
  TasksNoWorkers: "workers",
};

/** Returns the label and the CSS class for `problems`, or null if there are none. */
export function verdict(problems) {
  if (!problems.length) return null;
  const isCritical = problems.some(({ severity }) => severity === "critical");
  return { text: problems.length === 1 ? "1 problem" : `${problems.length} problems`, kind: isCritical ? "bad" : "warn" };
}

/** Renders the `problems` of a /problems response. Those of the console's `instances` link to their pages. */
export const problemList = (problems, instances = []) =>
  problems.length > 0 &&
  h("ol", { id: "problems", "data-key": "/problems", "aria-label": "Problems" }, problems.map((one) => item(one, instances)));

function item({ name, subject, severity, summary, advice, since, runbook, is_recovering: isRecovering, instances: names }, instances) {
  const kind = isRecovering ? "" : KINDS[severity];
  const link = ({ name: instance, path }) => [h("a", { href: `${path}#/${PAGES[name] ?? "start"}` }, instance), " · "];
  return h(
    "li",
    { class: `card problem ${kind}`, "data-key": `${name} ${subject}` },
    h("span", { class: `badge ${kind}` }, isRecovering ? "recovering" : severity),
    h("p", { class: "summary" }, withCode(summary)),
    h("p", {}, withCode(advice)),
    h(
      "p",
      { class: "soft" },
      h("time", { datetime: since, title: new Date(since).toLocaleString() }, `for ${age(since)}`),
      " · ",
      instances.filter((instance) => names.includes(instance.name)).map(link),
      `${name}: ${runbook}`,
    ),
  );
}

const age = (since) => duration(Math.max(1, Math.round((Date.now() - new Date(since)) / 1000)));

/** Renders the parts of a sentence that are in backticks as code. */
const withCode = (text) => text.split("`").map((part, index) => (index % 2 ? h("code", {}, part) : part));
