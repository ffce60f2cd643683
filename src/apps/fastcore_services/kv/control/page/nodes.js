// The table of cluster nodes, with the actions for each node.

import { post } from "./api.js";
import { act, openDialog } from "./dialog.js";
import { badge, h } from "./dom.js";
import { buttons } from "./elements.js";
import { number, quantity, size } from "./format.js";
import { table } from "./table.js";

const KINDS = { up: "good", down: "bad", failed: "bad", draining: "warn", drained: "warn" };

export const nodes = (cluster) =>
  table(
    ["Node", "Zone", ...(cluster.replicated ? ["Role"] : ["Groups led", "Group replicas"]), "Keys stored", "Memory", "Lag (entries)", "CPU", ""],
    cluster.nodes.map((node) => ({
      key: String(node.id),
      cells: [
        [
          h("b", {}, `Node ${node.id}`),
          badge(node.state, KINDS[node.state]),
          node.stalled && badge("overloaded", "warn"),
          h("small", { class: "soft" }, node.clients || node.address),
        ],
        node.zone || "–",
        ...(cluster.replicated ? [role(cluster, node)] : groupCounts(cluster, node)),
        number(node.keys),
        size(node.bytes),
        number(node.lag),
        `${node.load} %`,
        actions(node, cluster.replicated),
      ],
    })),
    "number",
  );

/** Renders the numbers of groups led and of replicas. As in /status and the metrics, the metadata group is left out. */
function groupCounts({ groups }, { id }) {
  const count = (test) => groups.filter((group) => group.slots && test(group)).length;
  const holds = ({ voters, learners }) => voters.includes(id) || learners.includes(id);
  const incoming = count((group) => group.goal.includes(id) && !group.voters.includes(id));
  const outgoing = count((group) => holds(group) && !group.goal.includes(id));
  return [
    number(count((group) => group.leader === id)),
    [number(count(holds)), incoming > 0 && ` +${incoming}`, outgoing > 0 && ` −${outgoing}`],
  ];
}

function role({ groups }, { id }) {
  const { leader, voters, goal } = groups.find((group) => group.slots);
  if (voters.includes(id)) return id === leader ? "leader" : "follower";
  return goal.includes(id) ? "learner" : "–";
}

const change = (node, action) => post(["cluster", "nodes", String(node.id), action]);

/** Renders a button that opens a confirmation dialog. The button is labelled with the dialog's action. */
const confirmButton = (dialog) =>
  h("button", { class: dialog.danger && "danger", onclick: () => openDialog(dialog) }, `${dialog.action}…`);

function actions(node, replicated) {
  const isLeaving = node.state === "draining" || node.state === "drained";
  const isEmpty = node.replicas + node.incoming_replicas === 0;
  const name = `node ${node.id}`;
  return buttons(
    isLeaving &&
      h("button", { onclick: () => act(() => change(node, "resume").then(() => `Resumed ${name}.`)) }, "Resume"),
    (node.state === "up" || (replicated && node.state === "failed" && !isEmpty)) &&
      confirmButton({
        title: `Drain ${name}?`,
        text: replicated
          ? "It gives up its replica and its vote, and can be removed afterwards."
          : "Its data moves to other nodes. It serves until then, and can be removed afterwards.",
        action: "Drain",
        run: () => change(node, "drain").then(() => `Draining ${name}.`),
      }),
    node.state === "down" &&
      confirmButton({
        title: `Mark ${name} as failed?`,
        danger: true,
        text: replicated
          ? "It can then be drained and removed. If it returns before that, it remains a member."
          : "Its replicas are rebuilt on other nodes immediately. If it returns, it receives replicas again.",
        action: "Mark as failed",
        run: () => change(node, "fail").then(() => (replicated ? `Marked ${name} as failed.` : `Rebuilding the replicas of ${name}.`)),
      }),
    (node.state === "drained" || node.state === "failed") &&
      isEmpty &&
      confirmButton({
        title: `Remove ${name}?`,
        danger: true,
        text: "The node leaves the cluster permanently. Its data directory can then be deleted.",
        action: "Remove",
        run: () => change(node, "remove").then(() => `Removed ${name}.`),
      }),
  );
}

export const replicasButton = ({ replicas }) =>
  h(
    "button",
    {
      onclick: () =>
        openDialog({
          title: "Set the number of replicas",
          fields: [
            {
              name: "replicas",
              label: "Replicas",
              type: "number",
              min: 1,
              max: 7,
              required: true,
              value: replicas,
              hint: "3 or 4 replicas tolerate one failure, and 5 tolerate two.",
            },
          ],
          action: "Apply",
          run: (form) =>
            post(["cluster", "replicas"], { replicas: Number(form.replicas) }).then(
              () => `The number of replicas is now ${form.replicas}.`,
            ),
        }),
    },
    `${quantity(replicas, "replica")} of each key…`,
  );
