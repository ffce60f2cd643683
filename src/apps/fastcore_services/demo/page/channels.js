// Connects to the real-time backend with the Centrifuge client.

import "centrifuge"; // The browser build, which defines a global.
import { signOut } from "./person.js";
import { address, showConnectionState } from "./realtime.js";

const INVALID_TOKEN = 3500;

export function connect(token) {
  const client = new globalThis.Centrifuge(address("/connection/websocket"), { token, getToken: signOut });
  client.on("connecting", () => showConnectionState(false));
  client.on("connected", () => showConnectionState(true));
  client.on("disconnected", ({ code }) => code === INVALID_TOKEN && signOut());
  client.connect();
  return client;
}
