// The answer page. It reads a job's stream with a plain EventSource. The job's ID is in the URL, so a reload finds it.

import { path, post } from "./api.js";
import { showToast } from "./dialog.js";
import { badge, h, show } from "./dom.js";
import { buttons, head } from "./elements.js";

const REFUSED = "This answer cannot be read. Only the browser that has asked may read it.";
const blank = () => ({ question: "", text: "", percent: 0, desc: "Waiting for a worker", attempt: 1, end: null, problem: "" });

let source = null;
let answer = null;

addEventListener("hashchange", follow);
follow();

function follow() {
  source?.close();
  const jobId = location.hash.slice(1);
  answer = jobId ? blank() : null;
  draw();
  if (!jobId) return;
  source = new EventSource(path(["answers", jobId, "events"]));
  on("message", (data) => (answer.text += data));
  on("start", (data) => Object.assign(answer, JSON.parse(data))); // The question and the attempt's number.
  on("progress", (data) => Object.assign(answer, JSON.parse(data)));
  on("reset", () => (answer = blank()));
  on("end", (data) => {
    answer.end = JSON.parse(data);
    source.close();
  });
  // The browser reconnects by itself, unless the view has refused it. An error with data is a response that has not
  // passed through the gateway.
  on("error", (data) => {
    if (data) source.close();
    if (source.readyState === EventSource.CLOSED) answer.problem = data || REFUSED;
  });
}

function on(name, update) {
  source.addEventListener(name, ({ data }) => {
    update(data);
    draw();
  });
}

async function ask(event) {
  event.preventDefault();
  const question = { text: new FormData(event.target).get("question"), fails: event.submitter?.name === "fails" };
  try {
    location.hash = (await post(["answers"], question)).id;
  } catch (error) {
    showToast(error.message, true);
  }
}

function draw() {
  show(
    document.getElementById("main"),
    head("Stream from a job"),
    h(
      "form",
      { class: "ask", onsubmit: ask },
      h("input", { name: "question", value: "Why is the sky blue?", maxlength: 200, required: true, "aria-label": "Question" }),
      buttons(h("button", { class: "primary" }, "Ask"), h("button", { name: "fails" }, "Ask, and fail halfway")),
      h("p", { class: "soft" }, "A task worker writes the answer word by word. Reload the page while it does."),
    ),
    answer && (answer.problem ? h("p", { class: "card empty bad", role: "alert" }, answer.problem) : answerCard(answer)),
  );
}

function answerCard({ question, text, percent, desc, attempt, end }) {
  const isDone = end?.outcome === "success" && end.complete;
  return h(
    "section",
    { class: "card answer" },
    h("h2", {}, question || "Answer", attempt > 1 && badge(`attempt ${attempt}`, "warn")),
    h(
      "p",
      { class: "soft" },
      h("progress", { max: 100, value: isDone ? 100 : percent, "aria-label": "Progress" }),
      " ",
      h("span", { role: "status" }, end ? badge(...(isDone ? ["done", "good"] : ["incomplete", "bad"])) : desc),
    ),
    h("p", { class: "text" }, text),
  );
}
