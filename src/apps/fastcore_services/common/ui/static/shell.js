// Which page is shown, and keeping it up to date.

import { Problem, get, remember } from "./api.js";
import { h, show } from "./dom.js";
import { short } from "./format.js";

const PERIOD_MS = 2000;
const main = document.getElementById("main");
let service, pages, links;
let draw = () => [];
let shown = null;

/** name: in the window's title. each: pages by name, the first one where nobody asked for another; `load` asks for what it
 *  needs and answers how to show it; `still`: it changes under nobody's hands, only when asked to. navigation: gets the
 *  answer of /status and where we are, answers [{to, name, here, count, bad}]. */
export function start(name, each, navigation) {
  [service, pages, links] = [name, each, navigation];
  addEventListener("hashchange", refresh);
  addEventListener("changed", refresh); // by one of our buttons
  addEventListener("pointed", redraw); // at a chart
  addEventListener("keydown", search);
  poll();
}

/** #/jobs/dead?queue=mail: page, what it is about, and how. */
function place() {
  const [path, query] = location.hash.slice(2).split("?");
  const [name, about] = path.split("/");
  return {
    name: pages[name] ? name : Object.keys(pages)[0],
    about: about && decodeURIComponent(about),
    query: new URLSearchParams(query),
  };
}

function redraw() {
  show(main, draw());
}

async function refresh() {
  const asked = location.hash,
    at = place();
  try {
    const [status, made] = await Promise.all([get(["status"]), pages[at.name].load(at)]);
    if (location.hash !== asked) return;
    header(at, status);
    draw = made;
  } catch (error) {
    if (location.hash !== asked) return;
    if (error.status === 401) draw = login;
    else if (error instanceof Problem)
      draw = () => [h("h1", {}, error.status === 404 ? "Not there" : "This did not work"), h("p", {}, error.message)];
    else return header(at, null); // the service is away: what was shown stays
  }
  redraw();
  if (shown !== asked) {
    if (shown !== null) {
      main.focus({ preventScroll: true });
      scrollTo(0, 0);
    }
    shown = asked;
    document.title = `${main.querySelector("h1")?.textContent || "Pages"} – ${service}`;
  }
}

function header(at, status) {
  const state = document.getElementById("state");
  state.textContent = status === null ? "no answer" : status.ready ? "ready" : "not ready";
  state.className = status?.ready ? "good" : "bad";
  if (status === null) return;
  show(
    document.getElementById("nav"),
    links(status, at).map(({ to, name, here, count, bad }) =>
      h(
        "a",
        { href: "#/" + to, "aria-current": here && "page" },
        name,
        count > 0 && h("span", { class: bad ? "count bad" : "count" }, short(count)),
      ),
    ),
  );
}

function login() {
  return [
    h(
      "form",
      {
        class: "card login",
        onsubmit: (event) => {
          event.preventDefault();
          remember(new FormData(event.target).get("token"));
          refresh();
        },
      },
      h("h1", {}, "This control plane needs its token"),
      h("input", { name: "token", type: "password", "aria-label": "Token", autocomplete: "off" }),
      h("button", { class: "primary" }, "Show"),
    ),
  ];
}

/** `/` goes to the search field. */
function search(event) {
  if (event.key !== "/" || event.ctrlKey || event.metaKey || /INPUT|TEXTAREA|SELECT/.test(event.target.tagName)) return;
  const field = document.querySelector("input[type=search]");
  if (field) {
    event.preventDefault();
    field.focus();
  }
}

/** One look at a time, and none while nobody looks. */
async function poll() {
  if (!document.hidden && (shown !== location.hash || !pages[place().name].still)) await refresh();
  setTimeout(poll, PERIOD_MS);
}
