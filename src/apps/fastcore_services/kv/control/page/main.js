// The entry point and navigation of the key-value store's web UI.

import { clients } from "./clients.js";
import { groups } from "./groups.js";
import { overview } from "./overview.js";
import { start } from "./shell.js";
import { slow } from "./slow.js";

const PAGES = {
  overview: { load: overview },
  groups: { load: groups },
  slow: { load: slow },
  clients: { load: clients },
};

start("fastcore kv", PAGES, (status, at) => {
  const link = (to, name, more = {}) => ({ to, name, here: at.name === to, ...more });
  return [
    link("overview", "Overview"),
    ...(status.mode === "sharded" ? [link("groups", "Groups", { count: status.groups_without_leader, bad: true })] : []),
    link("slow", "Slow commands"),
    link("clients", "Clients", { count: status.clients }),
  ];
});
