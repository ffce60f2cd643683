// Jobs in a state: finding them, and changing one or all that were found.

import { get, page, post, remove } from "./api.js";
import { act, openDialog, showToast } from "./dialog.js";
import { h } from "./dom.js";
import { moment, number } from "./format.js";
import { table } from "./table.js";

const STATES = { ready: "Ready", scheduled: "Scheduled", retries: "Retrying", leased: "Running", dead: "Dead" };
const WHEN = { ready: "Ready since", scheduled: "Starts", retries: "Next try", leased: "Worker", dead: "Died" };
const NONE = {
  ready: "No job waits for a worker.",
  scheduled: "No job waits for its time.",
  retries: "No job waits after a failure.",
  leased: "No job runs.",
  dead: "No job is dead. Those that fail for good, or crash their workers, come here.",
};

export async function jobs({ about, query }) {
  const state = STATES[about] ? about : "ready";
  const chosen = Object.fromEntries(["queue", "jobtype", "text"].map((name) => [name, query.get(name) || undefined]));
  const [{ found, after }, counts, queues] = await Promise.all([
    page(["jobs"], { state, ...chosen, order: state === "dead" && "newest", limit: "50", after: query.get("after") }),
    get(["status"]).then((status) => status.jobs),
    get(["queues"]),
  ]);
  const link = (to, others) =>
    "#/jobs/" + to + "?" + new URLSearchParams(Object.entries({ ...chosen, ...others }).filter(([, value]) => value));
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
    search(state, chosen, queues),
    found.length === 0
      ? h(
          "p",
          { class: "card empty" },
          after
            ? "None among those looked at so far."
            : Object.values(chosen).some(Boolean)
              ? "No such job."
              : NONE[state],
        )
      : table(
          [
            "Job",
            "Arguments",
            "Queue",
            WHEN[state],
            state === "dead" || state === "retries" ? "Last failure" : "Failures",
            "",
          ],
          found.map((job) => row(job, state)),
        ),
    h(
      "div",
      { class: "buttons" },
      found.length > 0 && state !== "leased" && all(state, chosen),
      h("span", { class: "wide" }),
      query.get("after") && h("a", { class: "button", href: link(state) }, "First page"),
      after && h("a", { class: "button", href: link(state, { after }) }, found.length ? "Next page" : "Look further"),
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

/** Buttons for what can be done with a job. */
export function actions(jid, state) {
  const name = `${jid.slice(0, 8)}…`;
  const retry = h(
    "button",
    { onclick: () => act(() => post(["jobs", jid, "retry"]), `${name} waits for its turn.`) },
    state === "dead" ? "Retry" : "Run now",
  );
  const cancel = h(
    "button",
    {
      class: "danger",
      onclick: () =>
        openDialog({
          title: "Cancel this job?",
          danger: true,
          action: "Cancel the job",
          text:
            state === "leased"
              ? "Its worker is told to stop. It is not tried again."
              : "It does not run, and is gone for good.",
          run: async () =>
            (await post(["jobs", jid, "cancel"])).state === "leased"
              ? "Its worker hears of it with its next beat."
              : "It is gone.",
        }),
    },
    "Cancel…",
  );
  const discard = h(
    "button",
    {
      class: "danger",
      onclick: () =>
        openDialog({
          title: "Discard this job?",
          danger: true,
          action: "Discard",
          text: "It is gone for good, and with it what is known of its failure.",
          run: async () => {
            await remove(["jobs", jid]);
            return "It is gone.";
          },
        }),
    },
    "Discard…",
  );
  return h(
    "div",
    { class: "buttons" },
    { ready: [cancel], scheduled: [retry, cancel], retries: [retry, cancel], leased: [cancel], dead: [retry, discard] }[
      state
    ],
  );
}

function search(state, chosen, queues) {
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
      value: chosen.text,
      placeholder: "jid, or text in its arguments  ( / )",
      "aria-label": "Text",
    }),
    h("input", { name: "jobtype", value: chosen.jobtype, placeholder: "type", "aria-label": "Type" }),
    h(
      "select",
      { name: "queue", "aria-label": "Queue", onchange: go },
      h("option", { value: "" }, "all queues"),
      queues.map(({ name }) => h("option", { value: name, selected: name === chosen.queue }, name)),
    ),
    h("button", {}, "Find"),
  );
}

function all(state, chosen) {
  const which = [
    chosen.queue && `in ${chosen.queue}`,
    chosen.jobtype && `of type ${chosen.jobtype}`,
    chosen.text && `with “${chosen.text}”`,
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
            text: `${which ? `Only those ${which}.` : "Each of them, in every queue."} ${text}`,
            run: async () => `${number(await bulk(action, past, { state, ...chosen }))} jobs ${past}.`,
          }),
      },
      `${name} all…`,
    );
  return [
    state !== "ready" && button("retry", "Retry", "wait for their turn", "They run as soon as workers take them."),
    state !== "dead" && button("kill", "Kill", "are dead", "They can be retried from there."),
    button("discard", "Discard", "are gone", "They are gone for good.", true),
  ];
}

/** In pieces of some seconds: there may be millions. */
async function bulk(action, past, choice) {
  let changed = 0,
    after = null;
  do {
    const answer = await post(["bulk", action], { ...choice, ...(after && { after }) });
    changed += answer.changed;
    after = answer.after;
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
      { name: "args", label: "Arguments", rows: 4, value: "[]", hint: "A list, in JSON." },
      { name: "queue", label: "Queue", value: "default", required: true },
      { name: "delay", label: "Starts in", type: "number", min: 0, value: 0, hint: "Seconds." },
    ],
    run: async ({ jobtype, args, queue, delay }) => {
      const at = Number(delay) ? `,"at":"${new Date(Date.now() + delay * 1000).toISOString()}"` : "";
      const made = await post(
        ["jobs"],
        `{"jobtype":${JSON.stringify(jobtype)},"queue":${JSON.stringify(queue)},"args":${args || "[]"}${at}}`,
      );
      location.hash = "#/job/" + made.jids[0];
    },
  });
}
