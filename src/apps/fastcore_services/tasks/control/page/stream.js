// The card that shows a job's stream. The events come from a real-time server among the console's instances.

import { getFrom } from "./api.js";
import { badge, h } from "./dom.js";

const POLL_MS = 500;
const NAMED_EVENTS_MAX = 100;
const GAP = "[Events are missing here.]";
const OUTCOME_BADGES = { success: ["ended", "good"], failed: ["failed", "bad"], cancelled: ["cancelled", "warn"] };

let servers; // The API roots of the real-time servers.
let current = null; // The stream of the job page that was loaded last.

/**
 * Reads the new events of the stream `name` in the background, so that a slow real-time server does not delay the page.
 * Returns the card's render function. Each refresh of the page calls this; only a running job is polled in between.
 */
export function followStream(name, isRunning) {
  if (current?.name !== name) current = { name, text: "", named: [], last: null, error: null, isPolling: false };
  const stream = current;
  stream.isRunning = isRunning;
  if (!stream.isPolling) poll(stream, location.hash);
  return () => stream.last && card(stream);
}

async function poll(stream, hash) {
  stream.isPolling = true;
  while (stream === current && location.hash === hash && !document.hidden) {
    try {
      addPart(stream, await fetchPart(stream));
      stream.error = null;
    } catch (error) {
      stream.error = error;
    }
    if (stream.last) dispatchEvent(new Event("redraw"));
    if (stream.error) break;
    if (stream.last.more) continue;
    if (stream.last.outcome || !stream.isRunning) break;
    await new Promise((resolve) => setTimeout(resolve, POLL_MS));
  }
  stream.isPolling = false;
}

/** Returns the next events. The nodes of a deployment share their streams, so another one can replace one that fails. */
async function fetchPart({ name, last }) {
  servers ??= (await getFrom("/")(["instances"])).filter(({ service }) => service === "realtime").map(({ path }) => path);
  if (!servers.length) throw new Error("The console has no real-time server.");
  try {
    return await getFrom(servers[0])(["jobs", name, "stream"], { after: last?.after });
  } catch (error) {
    servers.push(servers.shift());
    throw error;
  }
}

function addPart(stream, part) {
  for (const { event, data } of part.events) {
    if (event === "reset") Object.assign(stream, { text: "", named: [] });
    else if (event === "message") stream.text += data;
    else if (event === "gone") stream.text += GAP;
    else if (event !== "progress") stream.named.push(`${event}: ${data}`); // The page has its own progress bar.
  }
  stream.named = stream.named.slice(-NAMED_EVENTS_MAX);
  stream.last = part;
}

function stateBadge({ last, error, isRunning }) {
  if (!last.outcome && error) return badge("out of date", "warn");
  if (!last.complete) return badge("incomplete", "warn");
  if (last.outcome) return badge(...(OUTCOME_BADGES[last.outcome] ?? [last.outcome]));
  if (last.more) return badge("loading");
  return isRunning ? badge("live", "good") : badge("not ended");
}

const card = (stream) =>
  (stream.text || stream.named.length > 0) &&
  h(
    "section",
    { class: "card stream", "data-key": "stream" },
    h("h2", {}, "Stream", stateBadge(stream)),
    stream.text && h("pre", { tabindex: 0 }, stream.text),
    stream.named.length > 0 &&
      h("details", {}, h("summary", {}, "Latest named events"), h("pre", { tabindex: 0 }, stream.named.join("\n"))),
  );
