// Editors that the server refuses. Each stops after ATTEMPTS closed connections, or when y-websocket gives up.
//
//   node yjs_refused.js PACKAGE URL '{ROOM: {"params", "origin", "size"}, ...}' ATTEMPTS
//
// `size` is the length of the text that the editor uploads. The output is {ROOM: {"codes", "seconds"}, ...}.

const WebSocket = require("ws");
const Y = require("yjs");

const [name, url, rooms, attempts] = process.argv.slice(2);
const { WebsocketProvider } = require(name);
console.warn = () => {};

const edit = ([room, { params, origin, size = 0 }]) => new Promise((resolve) => {
  const doc = new Y.Doc(), codes = [], began = performance.now();
  doc.getText("text").insert(0, "x".repeat(size));
  class WebSocketPolyfill extends WebSocket {
    constructor(address) { super(address, { origin }); }
  }
  const provider = new WebsocketProvider(url, room, doc, { params, WebSocketPolyfill, disableBc: true });
  const finish = () => resolve([room, { codes: [...codes], seconds: (performance.now() - began) / 1000 }]);
  provider.on("closed", finish);
  provider.on("connection-close", (event) => codes.push(event.code) >= attempts && finish());
});

Promise.all(Object.entries(JSON.parse(rooms)).map(edit)).then((results) => {
  process.stdout.write(JSON.stringify(Object.fromEntries(results)), () => process.exit());
});
