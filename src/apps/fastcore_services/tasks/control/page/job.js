// The job details page.

import { exact } from "./api.js";
import { badge, h } from "./dom.js";
import { facts, head } from "./elements.js";
import { OUTCOMES } from "./finished.js";
import { duration, json, moment, quantity } from "./format.js";
import { STATES, actions } from "./jobs.js";
import { followStream } from "./stream.js";
import { table } from "./table.js";

const STATE_BADGES = {
  ready: ["ready", ""],
  held_back: ["held back", "warn"],
  scheduled: ["scheduled", ""],
  retries: ["retrying", "warn"],
  leased: ["running", "good"],
  dead: ["dead", "bad"],
  pending: ["pending", ""],
  success: ["done", "good"],
  cancelled: ["cancelled", "warn"],
};
const CELERY_RETRY_SUFFIX = /~[0-9a-f]{12}$/; // The stream of a Celery task is named after the ID before it.
const NO_RESULT = "No result is stored. Results are kept only for jobs with the track option, and for workflow steps.";

export async function job({ about }) {
  const job = await exact(["history", about]);
  const [label, kind] = OUTCOMES[job.outcome] || STATE_BADGES[job.state] || [job.state, ""];
  const isStored = job.jobtype !== undefined && !job.outcome && job.state in STATES;
  const { kwargs, ...custom } = job.custom || {};
  const stream = followStream(about.replace(CELERY_RETRY_SUFFIX, ""), job.state === "leased");
  return () => [
    head(
      job.jobtype || (job.workflow ? (job.workflow === job.jid ? "Workflow" : "Workflow step") : "Job"),
      badge(label.toLowerCase(), kind),
      isStored && actions(job.jid, job.state),
    ),
    job.reasons?.length > 0 &&
      !(job.died_at && job.failure) &&
      card(
        job.state === "leased" ? "Lease" : "Why it is not running",
        h(
          "ul",
          {},
          job.reasons.map((reason) => h("li", {}, reason)),
        ),
      ),
    job.percent !== undefined &&
      !job.outcome &&
      card(
        "Progress",
        h("progress", { max: 100, value: job.percent, "aria-label": "Progress" }),
        ` ${job.percent} % `,
        h("span", { class: "soft" }, job.desc || ""),
      ),
    job.failure && job.outcome !== "success" && failure(job.failure),
    stream(),
    job.checkpoints && card("Finished steps", steps(job.checkpoints)),
    job.args !== undefined && card("Arguments", code(json(job.args))),
    job.truncated?.args && card("Arguments (truncated)", code(job.truncated.args + "…")),
    kwargs !== undefined && card("Keyword arguments", code(json(kwargs))),
    job.result !== undefined
      ? card("Result", code(json(job.result)))
      : job.outcome === "success" && card("Result", h("p", { class: "soft" }, NO_RESULT)),
    facts(Object.fromEntries(detailRows(job)), "Details"),
    job.failure && job.outcome === "success" && failure(job.failure),
    hasEntries(custom) && folded("Custom", json(custom)),
    job.truncated?.custom && folded("Custom (truncated)", job.truncated.custom + "…"),
    hasEntries(job.extra_fields) && folded("Other fields", json(job.extra_fields)),
  ];
}

const card = (title, ...content) => h("section", { class: "card" }, h("h2", {}, title), content);

// Long text scrolls, so it must be reachable by keyboard.
const code = (text) => h("pre", { tabindex: 0 }, text);

const folded = (title, text) => h("details", { class: "card" }, h("summary", {}, title), code(text));

const steps = (checkpoints) =>
  table(
    ["Step", "Finished", "Result"],
    checkpoints.map(({ name, at, result }) => ({ key: name, cells: [h("b", {}, name), moment(at), stepResult(result)] })),
  );

function stepResult(stored) {
  // A step that has written to the stream stores its events with its result.
  const result = stored?.$fastcore === "streamed" ? stored.value?.[0] : stored;
  return result === undefined ? "–" : h("code", {}, json(result).slice(0, 200));
}

const hasEntries = (object) => object && Object.keys(object).length > 0;

function detailRows(job) {
  return [
    ["jid", h("code", {}, job.jid)],
    ["Workflow", job.workflow && h("a", { href: "#/workflow/" + encodeURIComponent(job.workflow) }, job.workflow)],
    ["Waits for", job.waits_for && h("a", { href: "#/job/" + encodeURIComponent(job.waits_for) }, job.waits_for)],
    ["Queue", job.queue && h("a", { href: "#/queue/" + encodeURIComponent(job.queue) }, job.queue)],
    ["Priority", job.priority],
    ["Created", job.created_at && moment(job.created_at)],
    [
      { scheduled: "Starts", retries: "Next retry", held_back: "Due" }[job.state] || "Ready since",
      job.run_at && !job.died_at && moment(job.run_at),
    ],
    [job.outcome ? "Started" : "Running since", job.started_at && moment(job.started_at)],
    ["Finished", job.finished_at && moment(job.finished_at)],
    ["Died", job.died_at && moment(job.died_at)],
    ["Expires", job.expires_at && moment(job.expires_at)],
    ["Attempts", job.attempts],
    // `exact` preserves the text of numbers such as 2.0, which must be converted before they can be formatted.
    [
      job.outcome ? "Run time" : "Last run time",
      job.run_seconds !== undefined && duration(Number(json(job.run_seconds))),
    ],
    ["Failures", job.failures !== undefined && `${job.failures}; ${quantity(job.retry < 0 ? 0 : job.retry, "retry", "retries")} at most`],
    ["Worker crashes", job.crashes || undefined],
    ["Worker", job.wid],
    ["Lease expires", job.reserve_until && moment(job.reserve_until)],
    ["Last updated", !job.outcome && job.updated_at && moment(job.updated_at)],
  ];
}

const failure = (error) =>
  h(
    "section",
    { class: "card failure" },
    h("h2", {}, error.errtype),
    h("p", {}, error.message),
    h("p", { class: "soft" }, "Last failed: ", moment(error.failed_at), "."),
    error.backtrace && code(error.backtrace.join("\n")),
  );
