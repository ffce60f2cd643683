// One job, whole.

import { exact } from "./api.js";
import { badge, h } from "./dom.js";
import { json, moment } from "./format.js";
import { actions } from "./jobs.js";

const SAID = {
  ready: ["ready", ""],
  scheduled: ["scheduled", ""],
  retries: ["waits after a failure", "warn"],
  leased: ["running", "good"],
  dead: ["dead", "bad"],
  pending: ["pending", ""],
  success: ["done", "good"],
  cancelled: ["cancelled", "warn"],
};

export async function job({ about }) {
  const job = await exact(["jobs", about]);
  const [said, kind] = SAID[job.state] || [job.state, ""];
  const isThere = job.jobtype !== undefined;
  return () => [
    h(
      "div",
      { class: "head" },
      h("h1", {}, job.jobtype || "A job that has ended"),
      badge(said, kind),
      isThere && actions(job.jid, job.state),
    ),
    job.reasons?.length > 0 &&
      !(job.died_at && job.failure) &&
      h(
        "section",
        { class: "card" },
        h("h2", {}, job.state === "leased" ? "Where it is" : "Why it does not run"),
        h(
          "ul",
          {},
          job.reasons.map((reason) => h("li", {}, reason)),
        ),
      ),
    job.percent !== undefined &&
      h(
        "section",
        { class: "card" },
        h("h2", {}, "Progress"),
        h("progress", { max: 100, value: job.percent }),
        ` ${job.percent} % `,
        h("span", { class: "soft" }, job.desc || ""),
      ),
    job.failure && failure(job.failure),
    isThere && h("section", { class: "card" }, h("h2", {}, "Arguments"), h("pre", {}, json(job.args))),
    job.result !== undefined && h("section", { class: "card" }, h("h2", {}, "Result"), h("pre", {}, json(job.result))),
    h(
      "section",
      { class: "card" },
      h("h2", {}, "What is known"),
      h(
        "dl",
        {},
        facts(job).map(([name, value]) => [h("dt", {}, name), h("dd", {}, value)]),
      ),
    ),
    filled(job.custom) && h("details", { class: "card" }, h("summary", {}, "Custom"), h("pre", {}, json(job.custom))),
    filled(job.more) &&
      h("details", { class: "card" }, h("summary", {}, "Other members"), h("pre", {}, json(job.more))),
  ];
}

const filled = (object) => object && Object.keys(object).length > 0;

function facts(job) {
  return [
    ["jid", h("code", {}, job.jid)],
    ["Queue", job.queue && h("a", { href: "#/queue/" + encodeURIComponent(job.queue) }, job.queue)],
    ["Priority", job.priority],
    ["Made", job.created_at && moment(job.created_at)],
    [
      job.state === "scheduled" || job.state === "retries" ? "Starts" : "Ready since",
      job.run_at && !job.died_at && moment(job.run_at),
    ],
    ["Died", job.died_at && moment(job.died_at)],
    ["Expires", job.expires_at && moment(job.expires_at)],
    ["Failures", job.failures !== undefined && `${job.failures}; ${job.retry < 0 ? 0 : job.retry} retries at most`],
    ["Crashes of its worker", job.crashes || undefined],
    ["Worker", job.wid],
    ["Running since", job.started_at && moment(job.started_at)],
    ["Has time until", job.reserve_until && moment(job.reserve_until)],
    ["Last heard of", job.updated_at && moment(job.updated_at)],
  ].filter(([, value]) => value !== undefined && value !== false);
}

const failure = (told) =>
  h(
    "section",
    { class: "card failure" },
    h("h2", {}, told.errtype),
    h("p", {}, told.message),
    h("p", { class: "soft" }, "The last failure, ", moment(told.failed_at), "."),
    told.backtrace && h("pre", {}, told.backtrace.join("\n")),
  );
