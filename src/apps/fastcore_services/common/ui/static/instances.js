// The console's landing page: the problems of the whole system, and the state and key numbers of every instance.
//
// Each service has a module `summary.js`. Its function `summary(get, status)` returns {numbers, series, chart}: the
// entries of `tiles`, a /statistics response, and its description for `seriesChart`.

import { Problem, getFrom } from "./api.js";
import { applicationCard } from "./application.js";
import { seriesChart } from "./chart.js";
import { h } from "./dom.js";
import { head, tiles } from "./elements.js";
import { duration } from "./format.js";
import { problemList, verdict } from "./problems.js";

const SERVICES = { gateway: "API gateway", tasks: "Task queue", realtime: "Real-time server", kv: "Key-value store" };
const SPAN_SECONDS = 300; // The default span of /statistics.
const REASONS_MAX = 20;
const STATES_BY_STATUS = { 403: "access denied", 404: "misconfigured", 421: "misconfigured" };
const CHECKING = { text: "checking", kind: "" };
const reports = new Map(); // The latest result of `probe`, by the path of the instance.
const pending = new Set();

/** Returns whether an error means that no response came from the instance. */
export const isUnreachable = (error) => !(error instanceof Problem) || error.status === 502 || error.status === 504;

/** Returns the URL of an instance's default page. The URL "/" alone is this overview, and no page is named "start". */
export const linkTo = ({ path }) => (path === "/" ? "/#/start" : path);

/** Returns the label and the CSS class for an instance's /status response and its problems. */
export function stateOf({ ready }, problems) {
  if (!ready) return { text: "not ready", kind: "bad" };
  return verdict(problems) ?? { text: "ready", kind: "good" };
}

/**
 * Starts a probe of each instance, and returns the page's render function. `onChange` is called as each probe ends,
 * so that a hung instance does not delay the others.
 */
export function instancesOverview(instances, problems, onChange) {
  for (const instance of instances.filter(({ path }) => !pending.has(path))) {
    pending.add(instance.path);
    probe(instance).then((report) => {
      pending.delete(instance.path);
      reports.set(instance.path, report);
      onChange();
    });
  }
  return () => {
    const own = reports.get("/");
    const { text, kind } = verdict(problems) ?? { text: "No problems", kind: "good" };
    return [
      head("All services", h("span", { id: "verdict", class: `badge ${kind}`, role: "status" }, text)),
      problemList(problems, instances),
      h(
        "div",
        { class: "instances", "data-key": "/instances" },
        own?.processes && applicationCard(own, problems),
        instances.map((instance) => card(instance, withProblems(instance, problems))),
      ),
    ];
  };
}

/** Returns the last report of an instance. If that instance has answered, its problems determine its state. */
function withProblems({ name, path }, problems) {
  const report = reports.get(path) ?? CHECKING;
  if (report.text) return report;
  return { ...report, ...stateOf(report, problems.filter(({ instances }) => instances.includes(name))) };
}

/** Returns an instance's readiness and summary or, if it has not answered properly, its state. Never throws. */
async function probe({ path, service }) {
  const get = getFrom(path);
  let status, report;
  try {
    status = await get(["status"]);
    if (status.service !== service) {
      const reason = `This is not a ${service} instance of this release; check its entry in the console setting.`;
      return { text: "misconfigured", kind: "bad", reasons: [reason] };
    }
    const release = `version ${status.version} · up ${duration(status.uptime_seconds)}`;
    report = { release, processes: status.processes, ready: status.ready };
  } catch (error) {
    return failed(error);
  }
  if (!status.ready)
    await get(["readyz"]).catch((error) => (report.reasons = strings(error.body?.reasons ?? error.message)));
  try {
    const { summary } = await import(`${path}page/summary.js`);
    const { numbers, series, chart, totals } = await summary(get, status);
    const plot = () => seriesChart(series, SPAN_SECONDS, chart);
    plot(); // Malformed data must fail here, instead of while the whole page is drawn.
    Object.assign(report, { numbers, plot, totals });
  } catch (error) {
    report.note = `Statistics are unavailable: ${error.message}`;
  }
  return report;
}

/** Returns the state of an instance to which a request has failed with `error`. */
function failed(error) {
  if (error.status === 401) return { text: "sign-in required", kind: "warn", note: "Open this instance to sign in." };
  const text = isUnreachable(error) ? "unreachable" : (STATES_BY_STATUS[error.status] ?? "not ready");
  return { text, kind: "bad", reasons: [error.message] };
}

const strings = (value) => [value].flat().filter((one) => typeof one === "string").slice(0, REASONS_MAX);

const card = (instance, { text, kind, reasons = [], release, numbers, plot, note }) =>
  h(
    "section",
    { class: kind === "bad" ? "card instance failure" : "card instance", "data-key": instance.name },
    h(
      "div",
      { class: "head" },
      h("h2", {}, h("a", { href: linkTo(instance) }, instance.name)),
      h("span", { class: `badge ${kind}` }, text),
    ),
    h("p", { class: "soft" }, SERVICES[instance.service], release && ` · ${release}`),
    reasons.length > 0 && h("ul", { class: kind }, ...reasons.map((reason) => h("li", {}, reason))),
    note && h("p", { class: "soft" }, note),
    numbers && [tiles(numbers), plot()],
  );
