// The page of one request: its exception, and the jobs that it has started.

import { get } from "./api.js";
import { badge, h } from "./dom.js";
import { empty, facts, head, section } from "./elements.js";
import { duration, moment } from "./format.js";
import { routeLink } from "./labels.js";
import { jobsOf } from "./request_jobs.js";
import { requestUrl, requests, statusOf } from "./requests.js";

const NOT_COLLECTED =
  "Only `fastcore up --production` collects exceptions. Search your application's log for the request ID or the time.";
const NOT_FOUND =
  "None of the application's last 100 tracebacks fits this request. Without DEBUG, Django prints none unless " +
  "fastcore_client.django is in INSTALLED_APPS, or LOGGING has a console handler.";

export async function request({ about: id }) {
  if (!id) return requests({});
  const [{ request: one, exceptions }, jobs] = await Promise.all([get(["requests", "details"], { id }), jobsOf(id)]);
  const refresh = h("button", { onclick: () => dispatchEvent(new Event("changed")) }, "Refresh");
  return () => [
    head(one ? `${one.method} ${one.path}` : "Request", refresh),
    facts({
      "Request ID": h("code", {}, id),
      Status: one ? statusOf(one) : "It is not among the last 100 failed or slow requests.",
      When: one && moment(one.time),
      Duration: one && duration(one.duration_us / 1e6),
      Route: one?.route && routeLink(one.route),
      Upstream: one?.upstream,
      "Trace ID": one?.trace_id && h("code", {}, one.trace_id),
    }),
    section("exceptions", ...describe(exceptions)),
    jobs && section("jobs", "Jobs", jobs()),
  ];
}

/** Returns the title and the content of the section. Only an exception with the request's ID is shown as certain. */
function describe(exceptions) {
  if (!exceptions?.length) return ["Exception", empty(exceptions ? NOT_FOUND : NOT_COLLECTED)];
  const [{ matched_by: basis }] = exceptions;
  if (basis === "id") return ["Exception", exceptions.map((one) => card(one, badge("has the request's ID", "good")))];
  if (basis === "time" && exceptions.length === 1) {
    const why = "It was printed while this request ran, and fits no other failed request.";
    return ["Probable exception", card(exceptions[0], badge("matched by time", "warn"), why)];
  }
  const why = "These were printed while this request ran, but have no request ID. Any of them may belong to another request.";
  const cards = exceptions.map((one) => card(one, badge("uncertain", "warn"), rivals(one.other_request_ids)));
  return ["Possible exceptions", [h("p", {}, why), cards]];
}

const rivals = (ids) =>
  ids.length > 0 && ["It also fits", ids.slice(0, 5).map((id) => [" ", h("a", { href: requestUrl(id) }, id)]), ids.length > 5 && " and others"];

/** Returns the line that names the last exception of a chain. It is the first one after its frames. */
function title(traceback) {
  const last = traceback.split(/^(?: {2}\+ Exception Group )?Traceback \(most recent call last\):$/m).at(-1);
  return /^(?: {2}\| )?(\w.{0,200})/m.exec(last)?.[1] ?? "Exception";
}

const card = ({ time, message, traceback }, mark, remark) =>
  h(
    "section",
    { class: "card failure" },
    h("h2", {}, title(traceback), mark),
    remark && h("p", {}, remark),
    h("p", { class: "soft" }, "Printed ", moment(time), "."),
    h("pre", { tabindex: 0 }, `${message}\n${traceback}`),
  );
