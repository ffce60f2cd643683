// The job list page, with search, per-job actions and bulk actions.

import { get, page, post, remove } from "./api.js";
import { act, dangerButton, openDialog, showToast } from "./dialog.js";
import { h } from "./dom.js";
import { moment, number } from "./format.js";
import { table } from "./table.js";

const STATES = { ready: "Ready", scheduled: "Scheduled", retries: "Retrying", leased: "Running", dead: "Dead" };
const TIME_HEADINGS = { ready: "Ready since", scheduled: "Starts", retries: "Next retry", leased: "Worker", dead: "Died" };
const EMPTY_MESSAGES = {
  ready: "No ready jobs.",
  scheduled: "No scheduled jobs.",
  retries: "No jobs are waiting for a retry.",
  leased: "No running jobs.",
  dead: "No dead jobs. Jobs that exhaust their retries or repeatedly crash workers appear here.",
};

export async function jobs({ about, query }) {
  const state = STATES[about] ? about : "ready";
  const filter = Object.fromEntries(["queue", "jobtype", "text"].map((name) => [name, query.get(name) || undefined]));
  const [{ found, after }, counts, queues] = await Promise.all([
    page(["jobs"], { state, ...filter, order: state === "dead" && "newest", limit: "50", after: query.get("after") }),
    get(["status"]).then((status) => status.jobs),
    get(["queues"]),
  ]);
  const link = (to, others) =>
    "#/jobs/" + to + "?" + new URLSearchParams(Object.entries({ ...filter, ...others }).filter(([, value]) => value));
  return () => [
    h(
      "div",
      { class: "head" },
      h("h1", {}, state === "dead" ? "Dead jobs" : "Jobs"),
      h("button", { onclick: push }, "Push a job…"),
    ),
    h(
      "nav",
      { class: "tabs", "aria-label": "States" },
      Object.entries(STATES).map(([to, name]) =>
        h(
          "a",
          { href: link(to), "aria-current": to === state && "true" },
          name,
          " ",
          h("span", { class: "soft" }, number(counts[to])),
        ),
      ),
    ),
    search(state, filter, queues),
    found.length === 0
      ? h(
          "p",
          { class: "card empty" },
          after
            ? "No matches in the jobs scanned so far."
            : Object.values(filter).some(Boolean)
              ? "No matching jobs."
              : EMPTY_MESSAGES[state],
        )
      : table(
          [
            "Job",
            "Arguments",
            "Queue",
            TIME_HEADINGS[state],
            state === "dead" || state === "retries" ? "Last failure" : "Failures",
            "",
          ],
          found.map((job) => row(job, state)),
        ),
    h(
      "div",
      { class: "buttons" },
      found.length > 0 && state !== "leased" && bulkButtons(state, filter),
      h("span", { class: "wide" }),
      query.get("after") && h("a", { class: "button", href: link(state) }, "First page"),
      after && h("a", { class: "button", href: link(state, { after }) }, found.length ? "Next page" : "Keep searching"),
    ),
  ];
}

function row(job, state) {
  const when = { dead: () => moment(job.died_at), leased: () => job.wid || "–" }[state] || (() => moment(job.run_at));
  const failed = state === "dead" || state === "retries";
  return {
    key: job.jid,
    cells: [
      h(
        "a",
        { href: "#/job/" + encodeURIComponent(job.jid) },
        h("b", {}, job.jobtype),
        h("small", { class: "soft" }, job.jid),
      ),
      h("code", {}, job.arguments),
      h("a", { class: "plain", href: "#/queue/" + encodeURIComponent(job.queue) }, job.queue),
      when(),
      failed && job.failure
        ? [h("b", {}, job.failure.errtype), " ", h("span", { class: "soft" }, job.failure.message)]
        : number(job.failures + job.crashes),
      actions(job.jid, state),
    ],
  };
}

/** Return the action buttons for a job in the given state. */
export function actions(jid, state) {
  const name = `${jid.slice(0, 8)}…`;
  const retry = h(
    "button",
    { onclick: () => act(() => post(["jobs", jid, "retry"]), `${name} was requeued.`) },
    state === "dead" ? "Retry" : "Run now",
  );
  const cancel = dangerButton("Cancel…", {
    title: "Cancel this job?",
    action: "Cancel the job",
    text:
      state === "leased"
        ? "The worker will be signalled to stop the job, and it will not be retried."
        : "The job will be permanently deleted without running.",
    run: async () =>
      (await post(["jobs", jid, "cancel"])).state === "leased"
        ? "The worker will be notified with its next heartbeat."
        : "Job deleted.",
  });
  const discard = dangerButton("Discard…", {
    title: "Discard this job?",
    action: "Discard",
    text: "The job and its failure details will be permanently deleted.",
    run: async () => {
      await remove(["jobs", jid]);
      return "Job deleted.";
    },
  });
  return h(
    "div",
    { class: "buttons" },
    { ready: [cancel], scheduled: [retry, cancel], retries: [retry, cancel], leased: [cancel], dead: [retry, discard] }[
      state
    ],
  );
}

function search(state, filter, queues) {
  const go = async (event) => {
    event.preventDefault();
    const form = new FormData(event.currentTarget.form || event.currentTarget),
      text = form.get("text").trim();
    if (text && !text.includes(" ") && (await get(["jobs", text]).catch(() => null)))
      location.hash = "#/job/" + encodeURIComponent(text);
    else location.hash = `#/jobs/${state}?` + new URLSearchParams([...form].filter(([, value]) => value));
  };
  return h(
    "form",
    { class: "search", role: "search", onsubmit: go },
    h("input", {
      type: "search",
      name: "text",
      value: filter.text,
      placeholder: "jid, or text in its arguments  ( / )",
      "aria-label": "Text",
    }),
    h("input", { name: "jobtype", value: filter.jobtype, placeholder: "type", "aria-label": "Type" }),
    h(
      "select",
      { name: "queue", "aria-label": "Queue", onchange: go },
      h("option", { value: "" }, "all queues"),
      queues.map(({ name }) => h("option", { value: name, selected: name === filter.queue }, name)),
    ),
    h("button", {}, "Find"),
  );
}

function bulkButtons(state, filter) {
  const which = [
    filter.queue && `in ${filter.queue}`,
    filter.jobtype && `of type ${filter.jobtype}`,
    filter.text && `with “${filter.text}”`,
  ]
    .filter(Boolean)
    .join(" ");
  const button = (action, name, past, text, danger) =>
    h(
      "button",
      {
        class: danger && "danger",
        onclick: () =>
          openDialog({
            title: `${name} all ${STATES[state].toLowerCase()} jobs?`,
            danger,
            action: `${name} all`,
            text: `${which ? `Applies to jobs ${which}.` : "Applies to all queues."} ${text}`,
            run: async () => `${number(await bulk(action, past, { state, ...filter }))} jobs ${past}.`,
          }),
      },
      `${name} all…`,
    );
  return [
    state !== "ready" && button("retry", "Retry", "requeued", "They will run as soon as workers are available."),
    state !== "dead" && button("kill", "Kill", "killed", "They will move to the dead set and can be retried."),
    button("discard", "Discard", "discarded", "They will be permanently deleted.", true),
  ];
}

/** Apply a bulk action, following the cursor until all matching jobs are changed. */
async function bulk(action, past, filter) {
  let changed = 0,
    after = null;
  do {
    const response = await post(["bulk", action], { ...filter, ...(after && { after }) });
    changed += response.changed;
    after = response.after;
    showToast(`${number(changed)} jobs ${past} …`);
  } while (after !== null);
  return changed;
}

function push() {
  openDialog({
    title: "Push a job",
    action: "Push",
    fields: [
      { name: "jobtype", label: "Type", required: true },
      { name: "args", label: "Arguments", rows: 4, value: "[]", hint: "A JSON array." },
      { name: "queue", label: "Queue", value: "default", required: true },
      { name: "delay", label: "Starts in", type: "number", min: 0, value: 0, hint: "Seconds." },
    ],
    run: async ({ jobtype, args, queue, delay }) => {
      const at = Number(delay) ? `,"at":"${new Date(Date.now() + delay * 1000).toISOString()}"` : "";
      const response = await post(
        ["jobs"],
        `{"jobtype":${JSON.stringify(jobtype)},"queue":${JSON.stringify(queue)},"args":${args || "[]"}${at}}`,
      );
      location.hash = "#/job/" + response.jids[0];
    },
  });
}
