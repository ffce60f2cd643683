// The nodes of a cluster, and what can be done with them.

import { post } from "./api.js";
import { act, openDialog } from "./dialog.js";
import { badge, h } from "./dom.js";
import { number, short } from "./format.js";
import { table } from "./table.js";

const KINDS = { up: "good", silent: "bad", failed: "bad", draining: "warn", drained: "warn" };

export const nodes = (cluster) =>
  table(
    ["Node", "Zone", "Leads", "Copies", "Keys", "Memory", "Lag", "Load", ""],
    cluster.nodes.map((node) => ({
      key: String(node.id),
      cells: [
        [
          h("b", {}, `Node ${node.id}`),
          badge(node.state, KINDS[node.state]),
          node.stalled && badge("does not keep up", "warn"),
          h("small", { class: "soft" }, node.clients || node.address),
        ],
        node.zone || "–",
        number(node.leads),
        [number(node.copies), node.to_come > 0 && ` +${node.to_come}`, node.to_go > 0 && ` −${node.to_go}`],
        number(node.keys),
        `${short(node.bytes)}B`,
        number(node.lag),
        `${node.load} %`,
        buttons(node),
      ],
    })),
    "number",
  );

const change = (node, what) => post(["cluster", "nodes", String(node.id), what]);

function buttons(node) {
  const isLeaving = node.state === "draining" || node.state === "drained";
  const isEmpty = node.copies + node.to_come === 0;
  const name = `node ${node.id}`;
  return h(
    "div",
    { class: "buttons" },
    isLeaving &&
      h("button", { onclick: () => act(() => change(node, "resume").then(() => `Back in: ${name}.`)) }, "Resume"),
    node.state === "up" &&
      h(
        "button",
        {
          onclick: () =>
            openDialog({
              title: `Drain ${name}?`,
              text: "Others get what it has. It serves until then, and can be removed afterwards.",
              action: "Drain",
              run: () => change(node, "drain").then(() => `Others get what ${name} has.`),
            }),
        },
        "Drain…",
      ),
    node.state === "silent" &&
      h(
        "button",
        {
          class: "danger",
          onclick: () =>
            openDialog({
              title: `Give up ${name}?`,
              danger: true,
              text: "Others get copies of what it had at once. If it returns, it gets its share again.",
              action: "Give up",
              run: () => change(node, "fail").then(() => `Others get what ${name} had.`),
            }),
        },
        "Give up…",
      ),
    (node.state === "drained" || node.state === "failed") &&
      isEmpty &&
      h(
        "button",
        {
          class: "danger",
          onclick: () =>
            openDialog({
              title: `Remove ${name}?`,
              danger: true,
              text: "It is no part of the cluster any more, for good. Its folder can then be deleted.",
              action: "Remove",
              run: () => change(node, "remove").then(() => `The cluster has forgotten ${name}.`),
            }),
        },
        "Remove…",
      ),
  );
}

export const copies = ({ replicas }) =>
  h(
    "button",
    {
      onclick: () =>
        openDialog({
          title: "How many nodes are to keep each key?",
          fields: [
            {
              name: "replicas",
              label: "Copies",
              type: "number",
              min: 1,
              max: 7,
              required: true,
              value: replicas,
              hint: "Of 3, one may fail; of 5, two. Of 4 no more may fail than of 3.",
            },
          ],
          action: "Keep so many",
          run: (wanted) =>
            post(["cluster", "replicas"], { replicas: Number(wanted.replicas) }).then(
              () => `There are to be ${wanted.replicas} copies.`,
            ),
        }),
    },
    `${replicas} ${replicas === 1 ? "copy" : "copies"} of each key…`,
  );
