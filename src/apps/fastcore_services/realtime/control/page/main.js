// Entry point of the real-time server's web console: routes and navigation.

import { channel, channels } from "./channels.js";
import { connection, connections } from "./connections.js";
import { overview } from "./overview.js";
import { start } from "./shell.js";

const PAGES = {
  overview: { load: overview },
  connections: { load: connections },
  connection: { load: connection },
  channels: { load: channels },
  channel: { load: channel },
};

start("fastcore realtime", PAGES, ({ workers }, at) => {
  const sum = (name) => workers.reduce((all, worker) => all + worker[name], 0);
  const isSlow = at.name === "connections" && at.query.has("slow");
  return [
    { to: "overview", name: "Overview", here: at.name === "overview" },
    {
      to: "connections",
      name: "Connections",
      here: at.name.startsWith("connection") && !isSlow,
      count: sum("num_clients"),
    },
    { to: "connections?slow=true", name: "Slow connections", here: isSlow, count: sum("lagging"), bad: true },
    { to: "channels", name: "Channels", here: at.name.startsWith("channel") },
  ];
});
