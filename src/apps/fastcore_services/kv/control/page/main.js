// The entry point and navigation of the key-value store's web console.

import { clients } from "./clients.js";
import { groups } from "./groups.js";
import { key, keys } from "./keys.js";
import { overview } from "./overview.js";
import { start } from "./shell.js";
import { slow } from "./slow.js";
import { storePage } from "./store.js";

const PAGES = {
  overview: { load: overview },
  keys: storePage("Keys", keys),
  key: storePage("Key", key),
  groups: { load: groups },
  slow: { load: slow },
  clients: { load: clients },
};

start("fastcore kv", PAGES, (status, at) => {
  const link = (to, name, more = {}) => ({ to, name, here: at.name === to, ...more });
  return [
    link("overview", "Overview"),
    link("keys", "Keys", { here: at.name === "keys" || at.name === "key" }),
    ...(status.mode === "sharded" ? [link("groups", "Groups", { count: status.groups_without_leader, bad: true })] : []),
    link("slow", "Slow log"),
    link("clients", "Clients", { count: status.clients }),
  ];
});
