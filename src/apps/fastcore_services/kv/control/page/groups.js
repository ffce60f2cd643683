// The Raft groups, their replicas, and pending replica moves.

import { get } from "./api.js";
import { badge, h } from "./dom.js";
import { empty, head, tabs } from "./elements.js";
import { number, quantity } from "./format.js";
import { table } from "./table.js";

const SHOWN = 10; // Maximum number of moving groups on the overview page.
const LAG_WARNING = 1000; // Log entries. Less lag is normal, because status reports are up to a second old.
const without = (some, others) => some.filter((node) => !others.includes(node));
const isMoving = ({ goal, voters, learners }) =>
  learners.length > 0 || without(goal, voters).length > 0 || without(voters, goal).length > 0;
const formatNodes = (nodes) => (nodes.length ? nodes.map((node) => `node ${node}`).join(", ") : "–");
const name = ({ number: n, slots }) => [
  h("b", {}, `Group ${n}`),
  h("small", { class: "soft" }, slots ? `slots ${slots[0]} to ${slots[1]}` : "cluster metadata"),
];

function step({ goal, voters, learners }) {
  const learning = learners.filter((node) => goal.includes(node));
  if (learning.length) return `${formatNodes(learning)} ${learning.length === 1 ? "is" : "are"} catching up`;
  return learners.length ? "finishing" : "queued";
}

export function moving({ groups, pending_moves: moves }) {
  const found = groups.filter(isMoving).sort((a, b) => b.learners.length - a.learners.length);
  if (!found.length) return groups.length > 0 && h("p", { class: "soft" }, "No replica moves are pending.");
  return [
    h("div", { class: "head" }, h("h2", {}, moves ? quantity(moves, "pending replica move") : "Removing replicas")),
    table(
      ["Group", "From", "To", "Status"],
      found.slice(0, SHOWN).map((group) => ({
        key: `moving-${group.number}`,
        cells: [
          name(group),
          formatNodes(without([...group.voters, ...group.learners], group.goal)),
          formatNodes(without(group.goal, group.voters)),
          step(group),
        ],
      })),
    ),
    found.length > SHOWN &&
      h("p", {}, h("a", { href: "#/groups?only=moving" }, `and ${quantity(found.length - SHOWN, "more group")}`)),
  ];
}

const KINDS = {
  "": ["All", () => true],
  no_leader: ["Without a leader", (group) => !group.leader],
  moving: ["Moving", isMoving],
};

export async function groups({ query }) {
  const { groups } = await get(["cluster"]);
  const only = KINDS[query.get("only")] ? query.get("only") : "";
  const found = groups.filter(KINDS[only][1]);
  return () => [
    head("Groups"),
    tabs("Filter", Object.entries(KINDS).map(([to, [text]]) => [to ? `#/groups?only=${to}` : "#/groups", to === only, text])),
    found.length === 0
      ? empty("No groups match.")
      : table(
          ["Group", "Leader", "Replicas", "Keys"],
          found.map((group) => ({
            key: String(group.number),
            cells: [
              name(group),
              group.leader ? `node ${group.leader}` : badge("none", "bad"),
              [...group.voters, ...group.learners].map((node, i) => [i > 0 && ", ", replica(group, node)]),
              group.slots ? number(group.keys) : "–",
            ],
          })),
        ),
  ];
}

function replica({ learners, goal, lag }, node) {
  const labels = [
    lag[node] === undefined && "down",
    lag[node] > LAG_WARNING && `lag ${number(lag[node])}`,
    learners.includes(node) && goal.includes(node) && "catching up",
    !goal.includes(node) && "leaving",
  ].filter(Boolean);
  const kind = lag[node] === undefined ? "bad" : "warn";
  return [`node ${node}`, labels.length > 0 && badge(labels.join(", "), kind)];
}
