// Arranges the steps of a workflow into a bounded number of rows and nodes. A node holds one step or many.

const ROWS_MAX = 14; // A graph with more rows is folded.
const BUSY_ROWS_MAX = 4; // How many rows with failed steps, and with active steps, stay visible in a folded graph.
const ACTIVE = new Set(["ready", "scheduled", "retries", "leased"]);

const watched = (step) => step.on_end ?? step.on_failure;
const predecessors = (step) => (watched(step) === undefined ? step.after : [...step.after, watched(step)]);

/**
 * Returns rows of at most `columns` nodes. A node is {steps, first, stages, sources}. `first` is the number of its first
 * step, and `stages` the number of layers that it folds. `sources` maps each node that it depends on to whether that
 * edge only starts callbacks. An edge that spans several rows passes through additional nodes without steps.
 */
export function layOut(steps, columns) {
  const rows = fold(layers(steps)).map(({ steps, stages }) =>
    (stages > 1 ? [steps] : split(steps, columns)).map((steps) => ({ steps, stages, sources: new Map() })),
  );
  connect(rows);
  for (const row of rows) {
    // Place each node below the average position of its sources, which avoids most crossings.
    for (const node of row)
      node.order = [...node.sources.keys()].reduce((sum, source) => sum + source.order / node.sources.size, 0);
    row.sort((a, b) => a.order - b.order || (a.first ?? Infinity) - (b.first ?? Infinity));
    row.forEach((node, index) => (node.order = index));
  }
  return rows;
}

/** Groups steps by the length of the longest path to them. Steps refer only to earlier steps. */
function layers(steps) {
  const depths = [],
    found = [];
  for (const step of steps) {
    const depth = predecessors(step).reduce((deepest, other) => Math.max(deepest, depths[other] + 1), 0);
    depths.push(depth);
    (found[depth] ??= []).push(step);
  }
  return found;
}

/** Merges consecutive layers of a long workflow, except around its ends and its first failed and active steps. */
function fold(layers) {
  const busy = (test) => [...layers.keys()].filter((depth) => layers[depth].some(test)).slice(0, BUSY_ROWS_MAX);
  const kept = new Set([
    0,
    layers.length - 1,
    ...busy((step) => step.errtype !== undefined),
    ...busy((step) => ACTIVE.has(step.state)),
  ]);
  const isKept = (depth) => layers.length <= ROWS_MAX || kept.has(depth);
  const runs = [];
  layers.forEach((layer, depth) => {
    if (isKept(depth) || isKept(depth - 1)) runs.push([]);
    runs.at(-1).push(layer);
  });
  return runs.map((run) => ({ steps: run.flat(), stages: run.length }));
}

/** Divides a layer into at most `columns` groups: single steps if they fit, or else steps of the same job type. */
function split(steps, columns) {
  if (steps.length <= columns) return steps.map((step) => [step]);
  const byType = new Map();
  for (const step of steps) {
    const key = `${watched(step) === undefined} ${step.jobtype ?? ""}`;
    if (!byType.has(key)) byType.set(key, []);
    byType.get(key).push(step);
  }
  const groups = [...byType.values()].sort((a, b) => b.length - a.length);
  return groups.length <= columns ? groups : [...groups.slice(0, columns - 1), groups.slice(columns - 1).flat()];
}

/** Fills in the nodes' `sources`, and adds the nodes that long edges pass through. */
function connect(rows) {
  const nodeOf = [];
  rows.forEach((row, depth) => {
    for (const node of row) {
      Object.assign(node, { depth, first: node.steps[0].number });
      for (const step of node.steps) nodeOf[step.number] = node;
    }
  });
  for (const node of rows.flat()) {
    const sources = new Map();
    for (const step of node.steps)
      for (const other of predecessors(step))
        if (nodeOf[other] !== node)
          sources.set(nodeOf[other], other === watched(step) && sources.get(nodeOf[other]) !== false);
    const lanes = new Map(); // The edges that lead to one node share a lane.
    for (const [source, isCallback] of sources) {
      let below = node;
      for (let depth = node.depth - 1; depth > source.depth; depth--) {
        const key = `${depth} ${isCallback}`;
        if (!lanes.has(key)) {
          lanes.set(key, { steps: [], sources: new Map() });
          rows[depth].push(lanes.get(key));
        }
        below.sources.set(lanes.get(key), isCallback);
        below = lanes.get(key);
      }
      below.sources.set(source, isCallback);
    }
  }
}
