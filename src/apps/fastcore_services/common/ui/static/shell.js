// The application shell: routing, navigation, login and periodic refresh.

import { Problem, ROOT, get, getFrom, getText, hasToken, setToken } from "./api.js";
import { h, show } from "./dom.js";
import { head } from "./elements.js";
import { short } from "./format.js";
import { instancesOverview, isUnreachable, linkTo, stateOf } from "./instances.js";
import { problemList } from "./problems.js";

const PERIOD_MS = 2000;
const RAW_TITLES = { "openapi.json": "API description", metrics: "Metrics", config: "Settings" };
const byId = (id) => document.getElementById(id);
const main = byId("main");
let service, pages, links;
let instances = null; // The response of /instances. It has several elements if the `console` setting is used.
let hasProcesses; // Whether `fastcore up` runs this instance, which may be its only service.
let draw = () => [];
let shown = null;
let isLoaded = false; // Whether `draw` shows the page, instead of an error or the login form.

/**
 * Starts the UI.
 * @param name The service name, for the window title.
 * @param routes The pages by name; the first is the default. A page's `load(route)` fetches its data and returns a
 *   render function. `manualRefresh` turns off polling for the page.
 * @param navigation Receives the /status response and the route, and returns [{to, name, here, count, bad}].
 */
export function start(name, routes, navigation) {
  [service, pages, links] = [name, { ...routes, raw: { load: raw, manualRefresh: true } }, navigation];
  takeToken();
  addEventListener("hashchange", takeToken);
  addEventListener("hashchange", refresh);
  addEventListener("changed", refresh); // A user action has changed the server's state.
  addEventListener("redraw", redraw); // The state of a page has changed, such as the chart cursor.
  addEventListener("resize", redraw);
  addEventListener("keydown", search);
  byId("sign-out").onclick = signOut;
  document.querySelector(".skip").onclick = (event) => {
    event.preventDefault(); // The fragment selects the page, so it must not change.
    main.focus();
  };
  poll();
}

/** Signs in with a link that ends in #token=... or #/page?token=..., and removes the token from the address bar. */
function takeToken() {
  const [page, token] = location.hash.split(/[#?]token=/);
  if (!token) return;
  setToken(decode(token));
  history.replaceState(null, "", location.pathname + page);
}

/** Parses the URL fragment. For #/jobs/dead?queue=mail, `name` is "jobs" and `about` is "dead". */
function currentRoute() {
  const [path, query] = location.hash.slice(2).split("?");
  const [name, about] = path.split("/");
  return {
    name: Object.hasOwn(pages, name) ? name : Object.keys(pages)[0],
    about: about && decode(about),
    query: new URLSearchParams(query),
  };
}

function decode(text) {
  try {
    return decodeURIComponent(text);
  } catch {
    return text; // The user has typed a % that is not an escape.
  }
}

const isOverview = () => ROOT === "/" && (instances?.length > 1 || hasProcesses) && location.hash.length <= 2;

function redraw() {
  show(main, draw());
  // Keyboard users can scroll an element only if it can get the focus.
  for (const node of main.querySelectorAll(".scroll, .graph, pre"))
    if (node.scrollWidth > node.clientWidth || node.scrollHeight > node.clientHeight) node.tabIndex = 0;
}

/** Fetches the current page's data. Returns its render function or an error, and the service's state if known. */
async function load(route) {
  try {
    if (instances === null || isOverview()) instances = await getFrom("/")(["instances"]);
    if (instances.length === 1) hasProcesses ??= "processes" in (await get(["status"]));
    if (isOverview()) {
      const { problems } = await get(["problems"]);
      return { render: instancesOverview(instances, problems, () => isOverview() && redraw()) };
    }
  } catch (error) {
    return { error };
  }
  const requests = [get(["status"]), get(["problems"], { own: "true" }), pages[route.name].load(route)];
  const [status, report, page] = await Promise.allSettled(requests);
  const problems = report.value?.problems;
  const isFirstPage = route.name === Object.keys(pages)[0] && !route.about;
  return {
    status: status.value,
    state: status.value && problems && stateOf(status.value, problems),
    render: () => [isFirstPage && problemList(problems ?? []), page.value()],
    error: page.reason ?? status.reason,
  };
}

async function refresh() {
  const hash = location.hash,
    route = currentRoute();
  const { status, state, render, error } = await load(route);
  if (location.hash !== hash) return;
  // During an outage the last content stays visible, along with anything that the user has typed.
  const keepsContent = error && isUnreachable(error) && isLoaded && shown === hash;
  byId("alert").textContent = keepsContent ? `This page is out of date: ${describe(error)}` : "";
  if (!keepsContent) [draw, isLoaded] = [error ? () => failure(error) : render, !error];
  header(route, status, state, error);
  const hadLogin = main.querySelector(".login");
  redraw();
  if (!hadLogin) main.querySelector(".login input")?.focus();
  if (shown !== hash) {
    if (shown !== null) {
      main.focus({ preventScroll: true });
      scrollTo(0, 0);
    }
    shown = hash;
  }
  const instance = instances?.length > 1 && instances.find(({ path }) => path === ROOT);
  const subject = isOverview() ? "fastcore" : instance ? `fastcore ${instance.name}` : service;
  document.title = `${main.querySelector("h1")?.textContent || "Console"} – ${subject}`;
}

const describe = (error) => (error instanceof Problem ? error.message : `the request failed (${error.message})`);

function failure(error) {
  if (error.status === 401) return login();
  return [h("h1", {}, error.status === 404 ? "Not found" : "Request failed"), h("p", {}, describe(error))];
}

function header(route, status, knownState, error) {
  const needsLogin = error?.status === 401;
  const state = status ? knownState : error && isUnreachable(error) && { text: "unreachable", kind: "bad" };
  byId("state").textContent = state?.text ?? "";
  byId("state").className = state?.kind ?? "";
  byId("sign-out").hidden = needsLogin || !hasToken();
  const link = (href, name, here, count, bad) =>
    h(
      "a",
      { href, "aria-current": here && "page" },
      name,
      count > 0 && h("span", { class: bad ? "count bad" : "count" }, short(count)),
    );
  show(
    byId("instances"),
    (instances?.length > 1 || hasProcesses) && [
      link("/#/", "All services", isOverview()),
      instances.map((one) => link(linkTo(one), one.name, !isOverview() && one.path === ROOT)),
    ],
  );
  if (status || needsLogin || isOverview())
    show(
      byId("nav"),
      status && links(status, route).map(({ to, name, here, count, bad }) => link("#/" + to, name, here, count, bad)),
    );
}

const login = () =>
  h(
    "form",
    {
      class: "card login",
      "data-key": "login",
      onsubmit: (event) => {
        event.preventDefault();
        setToken(new FormData(event.target).get("token"));
        refresh();
      },
    },
    h("h1", {}, "Enter the control plane token"),
    h("p", { class: "soft" }, "Use the service's control_token or, if it has none, its password or API key."),
    h("input", { name: "token", type: "password", "aria-label": "Token", autocomplete: "current-password" }),
    h("button", { class: "primary" }, "Sign in"),
    hasToken() && h("p", { class: "bad", role: "alert" }, "The token was rejected."),
  );

function signOut() {
  sessionStorage.clear();
  location.reload(); // This also discards the data that the pages keep in memory.
}

/** Shows the response of a monitoring endpoint. A plain link to it would not send the token. */
async function raw({ about }) {
  if (!Object.hasOwn(RAW_TITLES, about)) throw new Problem(404, "This page does not exist.");
  const text = about === "metrics" ? await getText([about]) : JSON.stringify(await get([about]), null, 2);
  return () => [
    head(RAW_TITLES[about], h("code", { class: "soft" }, `GET ${ROOT}${about}`)),
    h("section", { class: "card" }, h("pre", {}, text)),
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
  const isCurrent = isLoaded && shown === location.hash && !byId("alert").textContent;
  try {
    if (!document.hidden && (!isCurrent || isOverview() || !pages[currentRoute().name].manualRefresh)) await refresh();
  } finally {
    setTimeout(poll, PERIOD_MS);
  }
}
