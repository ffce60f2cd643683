// The job details page.

import { exact } from "./api.js";
import { badge, h } from "./dom.js";
import { json, moment } from "./format.js";
import { actions } from "./jobs.js";

const STATE_BADGES = {
  ready: ["ready", ""],
  scheduled: ["scheduled", ""],
  retries: ["retrying", "warn"],
  leased: ["running", "good"],
  dead: ["dead", "bad"],
  pending: ["pending", ""],
  success: ["done", "good"],
  cancelled: ["cancelled", "warn"],
};

export async function job({ about }) {
  const job = await exact(["jobs", about]);
  const [label, kind] = STATE_BADGES[job.state] || [job.state, ""];
  const isStored = job.jobtype !== undefined;
  return () => [
    h(
      "div",
      { class: "head" },
      h("h1", {}, job.jobtype || (job.workflow ? (job.workflow === job.jid ? "Workflow" : "Workflow step") : "Finished job")),
      badge(label, kind),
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
      card(
        "Progress",
        h("progress", { max: 100, value: job.percent }),
        ` ${job.percent} % `,
        h("span", { class: "soft" }, job.desc || ""),
      ),
    job.failure && failure(job.failure),
    isStored && card("Arguments", h("pre", {}, json(job.args))),
    job.result !== undefined && card("Result", h("pre", {}, json(job.result))),
    card(
      "Details",
      h(
        "dl",
        {},
        detailRows(job).map(([name, value]) => [h("dt", {}, name), h("dd", {}, value)]),
      ),
    ),
    hasEntries(job.custom) && h("details", { class: "card" }, h("summary", {}, "Custom"), h("pre", {}, json(job.custom))),
    hasEntries(job.extra_fields) &&
      h("details", { class: "card" }, h("summary", {}, "Other fields"), h("pre", {}, json(job.extra_fields))),
  ];
}

const card = (title, ...content) => h("section", { class: "card" }, h("h2", {}, title), content);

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
      job.state === "scheduled" || job.state === "retries" ? "Starts" : "Ready since",
      job.run_at && !job.died_at && moment(job.run_at),
    ],
    ["Died", job.died_at && moment(job.died_at)],
    ["Expires", job.expires_at && moment(job.expires_at)],
    ["Failures", job.failures !== undefined && `${job.failures}; ${job.retry < 0 ? 0 : job.retry} retries at most`],
    ["Worker crashes", job.crashes || undefined],
    ["Worker", job.wid],
    ["Running since", job.started_at && moment(job.started_at)],
    ["Lease expires", job.reserve_until && moment(job.reserve_until)],
    ["Last updated", job.updated_at && moment(job.updated_at)],
  ].filter(([, value]) => value !== undefined && value !== false);
}

const failure = (error) =>
  h(
    "section",
    { class: "card failure" },
    h("h2", {}, error.errtype),
    h("p", {}, error.message),
    h("p", { class: "soft" }, "Last failed: ", moment(error.failed_at), "."),
    error.backtrace && h("pre", {}, error.backtrace.join("\n")),
  );
