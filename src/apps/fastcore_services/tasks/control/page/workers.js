// Workers: who lives and what they have.

import { get, post } from "./api.js";
import { act, openDialog } from "./dialog.js";
import { badge, h } from "./dom.js";
import { bytes, moment } from "./format.js";
import { table } from "./table.js";

const JOBS = 5; // that are named of each
const SAID = { running: "", quiet: "takes no more", terminate: "is to end" };

export async function workers() {
  const found = await get(["workers"]);
  return () => [
    h("div", { class: "head" }, h("h1", {}, "Workers")),
    found.length === 0
      ? h("p", { class: "card empty" }, "No worker is connected.")
      : table(
          ["Worker", "Fetches from", "Has", "Memory", "Heard of", "Since", ""],
          found.map((worker) => ({
            key: worker.wid,
            cells: [
              [
                h("b", {}, worker.wid),
                worker.connections === 0 && badge("away", "warn"),
                SAID[worker.state] && badge(SAID[worker.state], "warn"),
                h(
                  "small",
                  { class: "soft" },
                  [worker.hostname, worker.pid && `pid ${worker.pid}`, ...[worker.labels || []].flat()]
                    .filter(Boolean)
                    .join(" · "),
                ),
              ],
              worker.queues.join(", ") || "–",
              worker.jobs.length === 0
                ? "nothing"
                : h(
                    "div",
                    {},
                    worker.jobs
                      .slice(0, JOBS)
                      .map((jid) =>
                        h("a", { class: "job", href: "#/job/" + encodeURIComponent(jid) }, jid.slice(0, 12)),
                      ),
                    worker.jobs.length > JOBS && `and ${worker.jobs.length - JOBS} more`,
                  ),
              worker.rss_kb ? bytes(worker.rss_kb) : "–",
              moment(worker.seen),
              moment(worker.started),
              buttons(worker),
            ],
          })),
        ),
  ];
}

function buttons(worker) {
  const tell = (state, text) => post(["workers", worker.wid, state]).then(() => text);
  return h(
    "div",
    { class: "buttons" },
    worker.state === "running" &&
      h("button", { onclick: () => act(() => tell("quiet", `${worker.wid} finishes what it has.`)) }, "Quiet"),
    worker.state !== "terminate" &&
      h(
        "button",
        {
          class: "danger",
          onclick: () =>
            openDialog({
              title: `End ${worker.wid}?`,
              danger: true,
              action: "End it",
              text: "It is told with its next beat. What it does not finish in time is given to others.",
              run: () => tell("terminate", `${worker.wid} is told to end.`),
            }),
        },
        "End…",
      ),
  );
}
