// Groups of keys: who has them, and which are on their way.

import { get } from "./api.js";
import { badge, h } from "./dom.js";
import { number } from "./format.js";
import { table } from "./table.js";

const SHOWN = 10; // of those that move
const LATE = 1000; // entries: what nodes say of themselves is up to a second old
const without = (some, others) => some.filter((node) => !others.includes(node));
const isMoving = ({ goal, voters, learners }) =>
  learners.length > 0 || without(goal, voters).length > 0 || without(voters, goal).length > 0;
const named = (nodes) => (nodes.length ? nodes.map((node) => `node ${node}`).join(", ") : "–");
const name = ({ number: n, slots }) => [
  h("b", {}, `Group ${n}`),
  h("small", { class: "soft" }, slots ? `slots ${slots[0]} to ${slots[1]}` : "who has what"),
];

function step({ goal, voters, learners }) {
  const learning = learners.filter((node) => goal.includes(node));
  if (learning.length) return `${named(learning)} is getting it`;
  return learners.length ? "nearly done" : "waits for its turn";
}

export function moving({ groups, moves }) {
  const found = groups.filter(isMoving).sort((a, b) => b.learners.length - a.learners.length);
  if (!found.length) return groups.length > 0 && h("p", { class: "soft" }, "All copies are where they belong.");
  return [
    h("div", { class: "head" }, h("h2", {}, moves ? `${number(moves)} copies are to move` : "Copies are to go")),
    table(
      ["Group", "From", "To", "Now"],
      found.slice(0, SHOWN).map((group) => ({
        key: `moving-${group.number}`,
        cells: [
          name(group),
          named(without([...group.voters, ...group.learners], group.goal)),
          named(without(group.goal, group.voters)),
          step(group),
        ],
      })),
    ),
    found.length > SHOWN &&
      h("p", {}, h("a", { href: "#/groups?only=moving" }, `and ${found.length - SHOWN} more groups`)),
  ];
}

const KINDS = {
  "": ["All", () => true],
  unled: ["Without a leader", (group) => !group.leader],
  moving: ["On their way", isMoving],
};

export async function groups({ query }) {
  const { groups } = await get(["cluster"]);
  const only = KINDS[query.get("only")] ? query.get("only") : "";
  const found = groups.filter(KINDS[only][1]);
  return () => [
    h("div", { class: "head" }, h("h1", {}, "Groups")),
    h(
      "nav",
      { class: "tabs", "aria-label": "Which" },
      Object.entries(KINDS).map(([to, [text]]) =>
        h("a", { href: to ? `#/groups?only=${to}` : "#/groups", "aria-current": to === only && "true" }, text),
      ),
    ),
    found.length === 0
      ? h("p", { class: "card empty" }, "There is none.")
      : table(
          ["Group", "Leader", "Copies", "Keys"],
          found.map((group) => ({
            key: String(group.number),
            cells: [
              name(group),
              group.leader ? `node ${group.leader}` : badge("nobody", "bad"),
              [...group.voters, ...group.learners].map((node, i) => [i > 0 && ", ", copy(group, node)]),
              number(group.keys),
            ],
          })),
        ),
  ];
}

function copy({ learners, goal, lag }, node) {
  const said = [
    lag[node] === undefined && "away",
    lag[node] > LATE && `lacks ${number(lag[node])}`,
    learners.includes(node) && goal.includes(node) && "is getting it",
    !goal.includes(node) && "goes",
  ].filter(Boolean);
  const kind = lag[node] === undefined ? "bad" : "warn";
  return [`node ${node}`, said.length > 0 && badge(said.join(", "), kind)];
}
