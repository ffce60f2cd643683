// Entry point of the gateway's web console: routes and navigation.

import { cache } from "./cache.js";
import { changes, configuration } from "./config.js";
import { consumers } from "./consumers.js";
import { explain } from "./explain.js";
import { limits } from "./limits.js";
import { overview } from "./overview.js";
import { request } from "./request.js";
import { requests } from "./requests.js";
import { route, routes } from "./routes.js";
import { start } from "./shell.js";
import { upstreams } from "./upstreams.js";
import { usage } from "./usage.js";

const PAGES = {
  overview: { load: overview },
  requests: { load: requests },
  request: { load: request, manualRefresh: true }, // Each request makes the brokers search their jobs.
  routes: { load: routes },
  route: { load: route },
  upstreams: { load: upstreams },
  limits: { load: limits },
  consumers: { load: consumers },
  usage: { load: usage, manualRefresh: true }, // Each request makes the store add up its journal.
  cache: { load: cache },
  configuration: { load: configuration },
  changes: { load: changes, manualRefresh: true },
  explain: { load: explain, manualRefresh: true },
};

start("fastcore gateway", PAGES, (status, { name }) => [
  { to: "overview", name: "Overview", here: name === "overview" },
  { to: "requests", name: "Requests", here: name.startsWith("request") },
  { to: "routes", name: "Routes", here: name.startsWith("route") },
  { to: "upstreams", name: "Upstreams", here: name === "upstreams" },
  { to: "limits", name: "Rate limits", here: name === "limits" },
  { to: "consumers", name: "Consumers", here: name === "consumers" },
  { to: "usage", name: "Usage", here: name === "usage" },
  { to: "cache", name: "Cache", here: name === "cache" },
  { to: "configuration", name: "Config", here: name === "configuration" || name === "changes" },
  { to: "explain", name: "Explain", here: name === "explain" },
]);
