// A text editor on unmodified yjs and y-websocket, driven through standard input and output with one JSON object per line.
//
//   node yjs_editor.js URL ROOM [PARAMETERS]
//   {"call":1,"do":"insert","with":[0,"words"]}   replies {"call":1,"result":..}; see `calls`
//
// Each provider event is written as a line with an "event" field: status, sync, closed or denied.

const readline = require("readline");
const WebSocket = require("ws");
const { WebsocketProvider } = require("y-websocket");
const Y = require("yjs");

const [url, room, params = "{}"] = process.argv.slice(2);
const write = (line) => process.stdout.write(JSON.stringify(line) + "\n");
console.warn = (text) => write({ event: "denied", context: text });

const doc = new Y.Doc();
const text = doc.getText("text");
const provider = new WebsocketProvider(url, room, doc, {
  params: JSON.parse(params), WebSocketPolyfill: WebSocket, disableBc: true, maxBackoffTime: 500,
});
for (const event of ["status", "sync", "closed"]) provider.on(event, (context) => write({ event, context }));

const randomInt = (below) => Math.floor(Math.random() * below);
let typing = null;

function typeSomething() {
  if (text.length > 2000 || (text.length && Math.random() < 0.3)) {
    const at = randomInt(text.length);
    text.delete(at, Math.min(text.length - at, 1 + randomInt(text.length > 2000 ? 500 : 20)));
  } else {
    text.insert(randomInt(text.length + 1), String.fromCharCode(97 + randomInt(26)).repeat(1 + randomInt(5)));
  }
}

// Moves the 300 shapes of a whiteboard. Each move leaves two structs, or about 20 bytes.
function drag(moves) {
  const shapes = Array.from({ length: 300 }, (_, key) => doc.getMap("shapes").set(`${key}`, new Y.Map()));
  for (let move = 0; move < moves; move++) for (const axis of "xy") shapes[move % 300].set(axis, move);
}

const calls = {
  drag: (moves) => doc.transact(() => drag(moves)),
  paste: (size) => doc.getArray("images").push([require("crypto").randomBytes(size).toString("base64").slice(0, size)]),
  pasted: () => doc.getArray("images").toArray().join("").length,
  insert: (at, words) => text.insert(at, words),
  delete: (at, count) => text.delete(at, count),
  text: () => text.toString(),
  id: () => doc.clientID,
  pending: () => doc.store.pendingStructs !== null || doc.store.pendingDs !== null,
  setAwareness: (state) => provider.awareness.setLocalState(state),
  awareness: () => Object.fromEntries(provider.awareness.getStates()),
  cut: () => provider.ws && provider.ws.terminate(),
  disconnect: () => provider.disconnect(),
  connect: () => provider.connect(),
  type: (pause) => { typing = setInterval(typeSomething, pause); },
  stopTyping: () => clearInterval(typing),
};

readline.createInterface({ input: process.stdin }).on("line", (line) => {
  const { call, do: name, with: args = [] } = JSON.parse(line);
  write({ call, result: calls[name](...args) ?? null });
}).on("close", () => process.exit());
