// Draws the rows of nodes from layout.js as a graph that runs from top to bottom. Sizes are in CSS pixels.

import { h } from "./dom.js";
import { number } from "./format.js";

/** The states of a step. Each has a symbol and a label, so that it does not depend on colour. */
export const STEP_STATES = {
  dead: { symbol: "✕", label: "Failed", kind: "bad" },
  retries: { symbol: "↻", label: "Retrying", kind: "warn" },
  leased: { symbol: "►", label: "Running", kind: "active" },
  ready: { symbol: "●", label: "Ready", kind: "active" },
  scheduled: { symbol: "◔", label: "Scheduled", kind: "active" },
  cancelled: { symbol: "⊘", label: "Cancelled", kind: "warn" },
  blocked: { symbol: "■", label: "Blocked", kind: "soft" },
  pending: { symbol: "○", label: "Pending", kind: "soft" },
  success: { symbol: "✓", label: "Done", kind: "good" },
  skipped: { symbol: "–", label: "Skipped", kind: "soft" },
};

const NODE_WIDTH = 280;
const JOIN_WIDTH = 150;
const LANE_WIDTH = 8;
const COLUMN_GAP = 8;
const ROW_GAP = 32;
const LINE_HEIGHT = 20; // Must match `.step > *` in style.css.
const PADDING = 16;

/** Returns [state, count] pairs, with the states that need attention first. */
export function countStates(steps) {
  const counts = new Map(Object.keys(STEP_STATES).map((state) => [state, 0]));
  for (const { state } of steps) counts.set(state, counts.get(state) + 1);
  return [...counts].filter(([, count]) => count > 0);
}

export function stepState(state, count) {
  const { symbol, label, kind } = STEP_STATES[state];
  const text = count === undefined ? label : `${number(count)} ${label.toLowerCase()}`;
  return h("span", { class: "state " + kind, title: text }, h("span", { "aria-hidden": "true" }, symbol), " ", text);
}

/** Renders the graph. `link(query)` returns the URL of a list of steps, for the nodes that hold several. */
export function graph(rows, width, link) {
  const boxes = new Map();
  let top = 0;
  for (const row of rows) {
    const lanes = row.filter((node) => node.steps.length === 0).length;
    const share = Math.max(40, (width - lanes * (LANE_WIDTH + COLUMN_GAP)) / (row.length - lanes) - COLUMN_GAP);
    const placed = row.map((node) => {
      if (node.steps.length === 0) return { node, width: LANE_WIDTH, height: 0 };
      const element = render(node, link);
      const widest = isJoin(node) ? JOIN_WIDTH : NODE_WIDTH;
      return { node, element, width: Math.min(share, widest), height: element.children.length * LINE_HEIGHT + PADDING };
    });
    const bottom = top + Math.max(...placed.map((box) => box.height));
    let left = (width - placed.reduce((sum, box) => sum + box.width + COLUMN_GAP, -COLUMN_GAP)) / 2;
    for (const box of placed) {
      boxes.set(box.node, { ...box, left, top, bottom, centre: left + box.width / 2 });
      left += box.width + COLUMN_GAP;
    }
    top = bottom + ROW_GAP;
  }
  const all = [...boxes.values()];
  return h(
    "svg",
    { width, height: top - ROW_GAP, role: "group", "aria-label": "Steps, in the order in which they run" },
    h(
      "g",
      {},
      all.map((box) => [...box.node.sources].map(([source, isCallback]) => edge(boxes.get(source), box, isCallback))),
    ),
    all
      .filter((box) => box.element)
      .map(({ node, element, left, top, width, height }) =>
        h("foreignObject", { "data-key": "node-" + node.first, x: left, y: top, width, height }, element),
      ),
  );
}

const isJoin = ({ steps }) => steps.length === 1 && !steps[0].jid;

function edge(from, to, isCallback) {
  const middle = from.bottom + ROW_GAP / 2;
  const curve = `C${from.centre} ${middle} ${to.centre} ${middle} ${to.centre} ${to.top}`;
  return h("path", {
    class: isCallback ? "edge callback" : "edge",
    d: `M${from.centre} ${from.top + from.height}V${from.bottom}${curve}`,
  });
}

/** Renders a node, with one child element per line. */
function render({ steps, first, stages }, link) {
  if (steps.length > 1) {
    const types = new Set(steps.map((step) => step.jobtype || "join"));
    const counts = countStates(steps);
    const name = types.size === 1 ? [...types][0] : "Various";
    const shape = { [steps.length]: "steps in sequence", 1: "in parallel" }[stages] ?? `steps in ${number(stages)} stages`;
    return h(
      "a",
      { class: `step many ${STEP_STATES[counts[0][0]].kind}`, href: link({ with: first }), title: name },
      title(name),
      h("small", { class: "soft" }, `${number(steps.length)} ${shape}`),
      counts.map(([state, count]) => stepState(state, count)),
    );
  }
  const [step] = steps;
  const error = step.errtype !== undefined && `${step.errtype}: ${step.message}`;
  return h(
    step.jid ? "a" : "div",
    {
      class: `step ${step.jid ? "" : "join"} ${STEP_STATES[step.state].kind}`,
      href: step.jid && "#/job/" + encodeURIComponent(step.jid),
      title: [`Step ${step.number}: ${step.jobtype || "join"}`, error].filter(Boolean).join("\n"),
    },
    title(step.jobtype || "join"),
    (step.on_end ?? step.on_failure) !== undefined &&
      h("small", { class: "soft" }, step.on_end === undefined ? "on failure" : "on end"),
    stepState(step.state),
    error && h("small", { class: "soft" }, error),
  );
}

/** Renders a job type. If it is too long, its module is shortened before its function name. */
function title(name) {
  const cut = name.lastIndexOf(".") + 1;
  return h("b", {}, cut > 0 && h("span", { class: "module" }, name.slice(0, cut)), h("span", {}, name.slice(cut)));
}
