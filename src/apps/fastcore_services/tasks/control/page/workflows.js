// The workflow list, and the page of one workflow.

import { get, page, post } from "./api.js";
import { act, dangerButton } from "./dialog.js";
import { badge, h } from "./dom.js";
import { buttons, empty, facts, head, tabs } from "./elements.js";
import { moment, number, quantity } from "./format.js";
import { STEP_STATES, countStates, graph, stepState } from "./graph.js";
import { layOut } from "./layout.js";
import { table } from "./table.js";

const STATES = {
  running: ["Running", ""],
  failed: ["Failed", "bad"],
  cancelled: ["Cancelled", "warn"],
  success: ["Succeeded", "good"],
};
const FETCH_STEPS = 1000;
const PAGE_ROWS = 50;
const FAILURE_ROWS = 5;

const stateBadge = ({ state }) => badge(STATES[state][0].toLowerCase(), STATES[state][1]);

const progress = ({ jobs, succeeded }) => [
  h("progress", { max: jobs || 1, value: succeeded, "aria-hidden": "true" }),
  " ",
  h("span", { class: "number" }, `${number(succeeded)} of ${number(jobs)}`),
];

const soft = (count) => h("span", { class: "soft" }, number(count));

export async function workflows({ about, query }) {
  const state = Object.hasOwn(STATES, about) ? about : "";
  const { found, after } = await page(["workflows"], { state, limit: PAGE_ROWS, after: query.get("after") });
  const here = "#/workflows/" + state;
  return () => [
    head("Workflows"),
    tabs("States", [
      ["#/workflows", !state, "All"],
      ...Object.entries(STATES).map(([to, [name]]) => ["#/workflows/" + to, to === state, name]),
    ]),
    found.length === 0
      ? empty(after ? "No matches in the workflows scanned so far." : "No workflows.")
      : table(["Workflow", "State", "Jobs done", "Created", "Finished", ""], found.map(workflowRow)),
    buttons(
      h("span", { class: "wide" }),
      query.get("after") && h("a", { class: "button", href: here }, "First page"),
      after &&
        h(
          "a",
          { class: "button", href: `${here}?${new URLSearchParams({ after })}` },
          found.length ? "Next page" : "Keep searching",
        ),
    ),
  ];
}

const workflowRow = (workflow) => ({
  key: workflow.id,
  cells: [
    h(
      "a",
      { href: "#/workflow/" + encodeURIComponent(workflow.id) },
      h("b", { class: "clamp" }, workflow.name || "Workflow"),
      h("small", { class: "soft" }, workflow.id),
    ),
    stateBadge(workflow),
    progress(workflow),
    moment(workflow.created_at),
    moment(workflow.finished_at),
    actions(workflow),
  ],
});

function actions({ id, state, resumable }) {
  const resume = async () => {
    const { resumed } = await post(["workflows", id, "resume"]);
    return `Resumed ${quantity(resumed, "step")}.`;
  };
  return buttons(
    resumable && h("button", { onclick: () => act(resume) }, "Resume"),
    (resumable || state === "running") &&
      dangerButton("Cancel…", {
        title: "Cancel this workflow?",
        action: "Cancel the workflow",
        text: "Its waiting and dead jobs will be deleted, and its running jobs signalled to stop. It cannot be resumed.",
        run: () => post(["workflows", id, "cancel"]).then(() => "The workflow was cancelled."),
      }),
  );
}

let previous = null; // The workflow that was loaded last.

/** Fetches a workflow with all its steps. Steps that cannot have changed since the previous call are reused. */
async function load(id) {
  const workflow = await get(["workflows", id], { limit: "0" });
  const old = previous?.id === id && previous.created_at === workflow.created_at ? previous : null;
  const isUnchanged = workflow.finished_at !== null && workflow.finished_at === old?.finished_at;
  for (let start = 0; start < workflow.size; start += FETCH_STEPS) {
    const known = old?.steps.slice(start, start + FETCH_STEPS);
    const isFinal = isUnchanged || known?.every((step) => step.state === "success");
    workflow.steps.push(...(isFinal ? known : (await get(["workflows", id], { start, limit: FETCH_STEPS })).steps));
  }
  previous = workflow;
  return workflow;
}

export async function workflow({ about, query }) {
  const workflow = await load(about);
  const link = (parameters) => `#/workflow/${encodeURIComponent(about)}?${new URLSearchParams(parameters)}`;
  // A join is listed only if it has an error of its own.
  const jobs = workflow.steps.filter((step) => step.jid || step.errtype !== undefined);
  const failed = jobs.filter((step) => step.errtype !== undefined);
  const state = query.get("state");
  return () => {
    const width = Math.max(200, Math.min(document.getElementById("main").clientWidth - 56, 1100));
    const rows = layOut(workflow.steps, width < 600 ? 3 : 6);
    const box = query.has("with") && rows.flat().find((node) => node.steps.includes(workflow.steps[query.get("with")]));
    const selected = query.has("errors") ? failed : box?.steps;
    return [
      h(
        "div",
        { class: "head" },
        h("h1", { class: "clamp" }, workflow.name || "Workflow"),
        stateBadge(workflow),
        actions(workflow),
      ),
      facts({
        ID: h("code", {}, workflow.id),
        "Jobs done": progress(workflow),
        Created: moment(workflow.created_at),
        Finished: workflow.finished_at && moment(workflow.finished_at),
        Result: workflow.state === "success" && h("a", { href: "#/job/" + encodeURIComponent(about) }, "Show"),
      }),
      tabs("Views", [
        [link({}), !state && !selected, "Graph"],
        selected && [location.hash, true, "Selected steps"],
        ...countStates(jobs).map(([to, count]) => [link({ state: to }), to === state, STEP_STATES[to].label, " ", soft(count)]),
      ]),
      state || selected
        ? stepPage(selected ?? jobs.filter((step) => step.state === state), query, link)
        : [
            h("div", { class: "card graph", "data-key": "graph" }, graph(rows, width, link)),
            failed.length > 0 && h("section", {}, h("h2", { class: "title" }, "Failed steps"), failures(failed, link)),
          ],
    ];
  };
}

const failures = (failed, link) => [
  stepTable(failed.slice(0, FAILURE_ROWS)),
  failed.length > FAILURE_ROWS &&
    h("a", { class: "button", href: link({ errors: 1 }) }, `Show all ${number(failed.length)}`),
];

/** Renders one page of a list of steps, with the failed ones first. */
function stepPage(steps, query, link) {
  const start = Math.max(0, Number(query.get("start")) || 0);
  const sorted = [...steps].sort((a, b) => (a.errtype === undefined) - (b.errtype === undefined) || a.number - b.number);
  const shown = sorted.slice(start, start + PAGE_ROWS);
  const button = (label, to) => h("a", { class: "button", href: link({ ...Object.fromEntries(query), start: to }) }, label);
  return [
    shown.length > 0 ? stepTable(shown) : empty("No such steps."),
    buttons(
      h("span", { class: "wide soft" }, shown.length > 0 && `${start + 1} to ${start + shown.length} of ${number(steps.length)}`),
      start > 0 && button("Previous page", Math.max(0, start - PAGE_ROWS)),
      start + PAGE_ROWS < steps.length && button("Next page", start + PAGE_ROWS),
    ),
  ];
}

const stepTable = (steps) =>
  table(
    ["Job", "Step", "State", "Updated", "Error"],
    steps.map((step) => ({
      key: "step-" + step.number,
      cells: [
        step.jid
          ? h(
              "a",
              { href: "#/job/" + encodeURIComponent(step.jid) },
              h("b", { class: "clamp" }, step.jobtype),
              h("small", { class: "soft" }, step.jid),
            )
          : "join",
        String(step.number),
        stepState(step.state),
        moment(step.updated_at),
        step.errtype === undefined
          ? "–"
          : h("span", { class: "clamp" }, h("b", {}, step.errtype), " ", h("span", { class: "soft" }, step.message)),
      ],
    })),
  );
