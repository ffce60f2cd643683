// Channels of the real-time backend, by its client.

import "centrifuge"; // a build for browsers, which leaves a global
import { leave } from "./person.js";
import { address, tell } from "./realtime.js";

const INVALID_TOKEN = 3500;

export function connect(token) {
  const client = new globalThis.Centrifuge(address("/connection/websocket"), { token, getToken: leave });
  client.on("connecting", () => tell(false));
  client.on("connected", () => tell(true));
  client.on("disconnected", ({ code }) => code === INVALID_TOKEN && leave());
  client.connect();
  return client;
}
