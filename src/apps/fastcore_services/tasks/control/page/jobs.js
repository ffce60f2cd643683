// The job list page, with search, per-job actions and bulk actions.

import { get, page, post, remove } from "./api.js";
import { act, dangerButton, openDialog, showToast } from "./dialog.js";
import { h } from "./dom.js";
import { buttons, empty, head, tabs } from "./elements.js";
import { moment, number, quantity } from "./format.js";
import { table } from "./table.js";

export const STATES = {
  ready: "Ready",
  held_back: "Held back",
  scheduled: "Scheduled",
  retries: "Retrying",
  leased: "Running",
  dead: "Dead",
};
const TIME_HEADINGS = {
  ready: "Ready since",
  held_back: "Due",
  scheduled: "Starts",
  retries: "Next retry",
  leased: "Worker",
  dead: "Died",
};
const EMPTY_MESSAGES = {
  ready: "No ready jobs.",
  held_back: "No jobs are held back by their own rate or concurrency limit.",
  scheduled: "No scheduled jobs.",
  retries: "No jobs are waiting for a retry.",
  leased: "No running jobs.",
  dead: "No dead jobs. Jobs that exhaust their retries or repeatedly crash workers appear here.",
};

/** Returns the number of jobs in each state of an entry of /queues. Dead jobs are not counted by queue. */
export const queueCounts = ({ ready = 0, held_back = 0, delayed = 0, retries = 0, leased = 0 } = {}) => ({
  ready,
  held_back,
  scheduled: delayed - retries,
  retries,
  leased,
});

export const readFilter = (query) =>
  Object.fromEntries(["queue", "jobtype", "text"].map((name) => [name, query.get(name) || undefined]));

export const withQuery = (base, query) =>
  base + "?" + new URLSearchParams(Object.entries(query).filter(([, value]) => value));

export const refreshButton = () => h("button", { onclick: () => dispatchEvent(new Event("changed")) }, "Refresh");

export async function jobs({ about, query }) {
  const state = Object.hasOwn(STATES, about) ? about : "ready";
  const filter = readFilter(query);
  const [{ found, after }, totals, queues] = await Promise.all([
    page(["jobs"], { state, ...filter, order: state === "dead" && "newest", limit: "50", after: query.get("after") }),
    get(["status"]).then((status) => status.jobs),
    get(["queues"]),
  ]);
  // A tab shows a number only if it is the length of its list. Search results are not counted.
  const inQueue = filter.queue && queueCounts(queues.find(({ name }) => name === filter.queue));
  const counts = filter.jobtype || filter.text ? {} : inQueue || totals;
  const link = (to, others) => withQuery("#/jobs/" + to, { ...filter, ...others });
  const count = (to) => to in counts && [" ", h("span", { class: "soft" }, number(counts[to]))];
  return () => [
    head(
      state === "dead" ? "Dead jobs" : "Jobs",
      buttons(refreshButton(), h("button", { onclick: push }, "Push a job…")),
    ),
    tabs("States", Object.entries(STATES).map(([to, name]) => [link(to), to === state, name, count(to)])),
    search("#/jobs/" + state, filter, queues),
    found.length === 0
      ? empty(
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
    buttons(
      found.length > 0 && state !== "leased" && bulkButtons(state, filter),
      pager((others) => link(state, others), query, found, after),
    ),
  ];
}

/** Returns the links to the first and the next page. `link` adds query parameters to the list's address. */
export const pager = (link, query, found, after) => [
  h("span", { class: "wide" }),
  query.get("after") && h("a", { class: "button", href: link() }, "First page"),
  after && h("a", { class: "button", href: link({ after }) }, found.length ? "Next page" : "Keep searching"),
];

// A long task name may wrap after its dots, so that its cell does not clip the name of the function.
const typeName = ({ jobtype }) => h("b", {}, ...(jobtype ?? "").split(/(?<=\.)/).flatMap((part) => [part, h("wbr", {})]));

/** Returns the cells with which every list of jobs begins: the job, its arguments and its queue. */
export const jobCells = (job) => [
  h("a", { href: "#/job/" + encodeURIComponent(job.jid) }, typeName(job), h("small", { class: "soft" }, job.jid)),
  h("code", {}, job.arguments),
  h("a", { class: "plain", href: "#/queue/" + encodeURIComponent(job.queue) }, job.queue),
];

function row(job, state) {
  const when = { dead: () => moment(job.died_at), leased: () => job.wid || "–" }[state] || (() => moment(job.run_at));
  const failed = state === "dead" || state === "retries";
  return {
    key: job.jid,
    cells: [
      ...jobCells(job),
      when(),
      failed && job.failure
        ? h("span", { class: "clamp" }, h("b", {}, job.failure.errtype), " ", job.failure.message)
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
        ? "The job will be interrupted, and killed if it does not stop. It will not be retried."
        : "The job will be permanently deleted without running.",
    run: async () =>
      (await post(["jobs", jid, "cancel"])).state === "leased"
        ? "The worker will stop the job within seconds."
        : "Job deleted.",
  });
  const discard = dangerButton("Discard…", {
    title: "Discard this job?",
    action: "Discard",
    text: "The job will be permanently deleted, and cannot be retried.",
    run: async () => {
      await remove(["jobs", jid]);
      return "Job deleted.";
    },
  });
  return buttons({ scheduled: [retry, cancel], retries: [retry, cancel], dead: [retry, discard] }[state] || cancel);
}

/** Returns the search form of the list at the address `base`. Searching for a job's ID opens that job. */
export function search(base, filter, queues) {
  const names = new Set([...queues.map(({ name }) => name), filter.queue].filter(Boolean));
  const go = async (event) => {
    event.preventDefault();
    const form = new FormData(event.currentTarget.form || event.currentTarget),
      text = form.get("text").trim();
    if (text && !text.includes(" ") && (await get(["history", text]).catch(() => null)))
      location.hash = "#/job/" + encodeURIComponent(text);
    else location.hash = withQuery(base, Object.fromEntries(form));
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
      [...names].map((name) => h("option", { value: name, selected: name === filter.queue }, name)),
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
            run: async () => `${quantity(await bulk(action, past, { state, ...filter }), "job")} ${past}.`,
          }),
      },
      `${name} all…`,
    );
  return [
    state !== "ready" &&
      state !== "held_back" &&
      button("retry", "Retry", "requeued", "They will run as soon as workers are available."),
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
    showToast(`${quantity(changed, "job")} ${past} …`);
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
      location.hash = "#/job/" + encodeURIComponent(response.jids[0]);
    },
  });
}
