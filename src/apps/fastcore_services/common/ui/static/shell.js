// The application shell: routing, navigation, login and periodic refresh.

import { Problem, get, setToken } from "./api.js";
import { h, show } from "./dom.js";
import { short } from "./format.js";

const PERIOD_MS = 2000;
const main = document.getElementById("main");
let service, pages, links;
let draw = () => [];
let shown = null;

/**
 * Starts the UI.
 * @param name The service name, for the window title.
 * @param routes The pages by name; the first is the default. A page's `load(route)` fetches its data and returns a
 *   render function. `manualRefresh` turns off polling for the page.
 * @param navigation Receives the /status response and the route, and returns [{to, name, here, count, bad}].
 */
export function start(name, routes, navigation) {
  [service, pages, links] = [name, routes, navigation];
  addEventListener("hashchange", refresh);
  addEventListener("changed", refresh); // A user action has changed the server's state.
  addEventListener("cursormove", redraw); // The chart cursor has moved.
  addEventListener("resize", redraw);
  addEventListener("keydown", search);
  poll();
}

/** Parses the URL fragment. For #/jobs/dead?queue=mail, `name` is "jobs" and `about` is "dead". */
function currentRoute() {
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
  const hash = location.hash,
    route = currentRoute();
  try {
    const [status, render] = await Promise.all([get(["status"]), pages[route.name].load(route)]);
    if (location.hash !== hash) return;
    header(route, status);
    draw = render;
  } catch (error) {
    if (location.hash !== hash) return;
    if (error.status === 401) draw = login;
    else if (error instanceof Problem)
      draw = () => [h("h1", {}, error.status === 404 ? "Not found" : "Request failed"), h("p", {}, error.message)];
    else return header(route, null); // The service is unreachable, so keep the current content.
  }
  redraw();
  if (shown !== hash) {
    if (shown !== null) {
      main.focus({ preventScroll: true });
      scrollTo(0, 0);
    }
    shown = hash;
    document.title = `${main.querySelector("h1")?.textContent || "Web UI"} – ${service}`;
  }
}

function header(route, status) {
  const state = document.getElementById("state");
  state.textContent = status === null ? "unreachable" : status.ready ? "ready" : "not ready";
  state.className = status?.ready ? "good" : "bad";
  if (status === null) return;
  show(
    document.getElementById("nav"),
    links(status, route).map(({ to, name, here, count, bad }) =>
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
          setToken(new FormData(event.target).get("token"));
          refresh();
        },
      },
      h("h1", {}, "Enter the control plane token"),
      h("input", { name: "token", type: "password", "aria-label": "Token", autocomplete: "off" }),
      h("button", { class: "primary" }, "Sign in"),
    ),
  ];
}

/** Focuses the search field when the user presses `/`. */
function search(event) {
  if (event.key !== "/" || event.ctrlKey || event.metaKey || /INPUT|TEXTAREA|SELECT/.test(event.target.tagName)) return;
  const field = document.querySelector("input[type=search]");
  if (field) {
    event.preventDefault();
    field.focus();
  }
}

/** Refreshes the page periodically while the tab is visible. Polls never overlap. */
async function poll() {
  if (!document.hidden && (shown !== location.hash || !pages[currentRoute().name].manualRefresh)) await refresh();
  setTimeout(poll, PERIOD_MS);
}
