// The page that lists workers and their running jobs.

import { get, post } from "./api.js";
import { act, dangerButton } from "./dialog.js";
import { badge, h } from "./dom.js";
import { buttons, empty, head } from "./elements.js";
import { bytes, moment } from "./format.js";
import { table } from "./table.js";

const JOBS_SHOWN = 5; // Maximum number of job ids shown per worker.
const STATE_LABELS = { running: "", quiet: "quiet", terminate: "terminating" };

export async function workers() {
  const found = await get(["workers"]);
  return () => [
    head("Workers"),
    found.length === 0
      ? empty("No worker is connected.")
      : table(
          ["Worker", "Queues", "Jobs", "Memory", "Last seen", "Started", ""],
          found.map((worker) => ({
            key: worker.wid,
            cells: [
              [
                h("b", {}, worker.wid),
                worker.connections === 0 && badge("disconnected", "warn"),
                STATE_LABELS[worker.state] && badge(STATE_LABELS[worker.state], "warn"),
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
                ? "idle"
                : h(
                    "div",
                    {},
                    worker.jobs
                      .slice(0, JOBS_SHOWN)
                      .map((jid) =>
                        h("a", { class: "job", href: "#/job/" + encodeURIComponent(jid) }, jid.slice(0, 12)),
                      ),
                    worker.jobs.length > JOBS_SHOWN && `and ${worker.jobs.length - JOBS_SHOWN} more`,
                  ),
              worker.rss_kb ? bytes(worker.rss_kb) : "–",
              moment(worker.seen),
              moment(worker.started),
              actions(worker),
            ],
          })),
        ),
  ];
}

function actions(worker) {
  const signal = (state, text) => post(["workers", worker.wid, state]).then(() => text);
  return buttons(
    worker.state === "running" &&
      h("button", { onclick: () => act(() => signal("quiet", `${worker.wid} will stop fetching.`)) }, "Quiet"),
    worker.state !== "terminate" &&
      dangerButton("Terminate…", {
        title: `Terminate ${worker.wid}?`,
        action: "Terminate",
        text: "The worker is signalled with its next heartbeat. Unfinished jobs will be requeued.",
        run: () => signal("terminate", `${worker.wid} will terminate.`),
      }),
  );
}
