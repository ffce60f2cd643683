// The console's landing page: the health and key numbers of every instance.
//
// Each service has a module `summary.js`. Its function `summary(get, status)` returns {numbers, series, chart,
// problems}: the entries of `tiles`, a /statistics response, its description for `seriesChart`, and reasons to report
// the instance as degraded.

import { Problem, getFrom } from "./api.js";
import { applicationCard } from "./application.js";
import { seriesChart } from "./chart.js";
import { h } from "./dom.js";
import { head, tiles } from "./elements.js";
import { duration } from "./format.js";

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

/** Returns the label and the CSS class for a /status response. */
export function stateOf({ ready, degraded = [] }) {
  if (!ready) return { text: "not ready", kind: "bad" };
  return degraded.length ? { text: "degraded", kind: "warn" } : { text: "ready", kind: "good" };
}

/**
 * Starts a probe of each instance, and returns the page's render function. `onChange` is called as each probe ends,
 * so that a hung instance does not delay the others.
 */
export function instancesOverview(instances, onChange) {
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
    const ready = instances.filter(({ path }) => reports.get(path)?.kind === "good").length;
    return [
      head("All services", h("span", { class: "soft" }, `Healthy instances: ${ready} of ${instances.length}`)),
      h(
        "div",
        { class: "instances" },
        own?.processes && applicationCard(own),
        instances.map((instance) => card(instance, reports.get(instance.path) ?? CHECKING)),
      ),
    ];
  };
}

/** Returns the state of an instance with its reasons, and its summary if that is available. Never throws. */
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
    report = { release, processes: status.processes, reasons: strings(status.degraded) };
  } catch (error) {
    return failed(error);
  }
  if (!status.ready)
    await get(["readyz"]).catch((error) => (report.reasons = strings(error.body?.reasons ?? error.message)));
  try {
    const { summary } = await import(`${path}page/summary.js`);
    const { numbers, series, chart, problems, totals } = await summary(get, status);
    report.reasons.push(...strings(problems));
    const plot = () => seriesChart(series, SPAN_SECONDS, chart);
    plot(); // Malformed data must fail here, instead of while the whole page is drawn.
    Object.assign(report, { numbers, plot, totals });
  } catch (error) {
    // A local client needs no password for /status, but does for the endpoints that report problems.
    if (status.ready && [401, 403].includes(error.status)) return { ...report, ...failed(error) };
    report.note = `Statistics are unavailable: ${error.message}`;
  }
  return { ...report, ...stateOf({ ready: status.ready, degraded: report.reasons }) };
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
