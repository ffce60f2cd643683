// Many unmodified centrifuge subscribers and y-websocket editors in one process, which record what they receive.
//
//   node recording_clients.js HOST:PORT [CONNECTION_TOKEN]
//
// Each line of standard input is {"do":NAME,"with":[...]}; see `calls`. Its result is written as one line.

const readline = require("readline");
const WebSocket = require("ws");
const { WebsocketProvider } = require("y-websocket");
const Y = require("yjs");

const LIBRARIES = { json: "centrifuge", protobuf: "centrifuge/build/protobuf" };
const [address, token] = process.argv.slice(2);
const subscribers = [];
const members = new Map();
const editors = [];
process.setMaxListeners(0); // Each provider listens for the exit of the process.

function createClient(kind) {
  const [transport, encoding] = kind.split("/");
  const { Centrifuge } = require(LIBRARIES[encoding]);
  const endpoint = `${transport === "websocket" ? "ws" : "http"}://${address}/connection/${transport}`;
  return new Centrifuge([{ transport, endpoint }], {
    token,
    websocket: WebSocket,
    eventsource: transport === "sse" ? require("eventsource").EventSource : null,
    emulationEndpoint: `http://${address}/emulation`,
    maxReconnectDelay: 2000,
  });
}

// `runs` has the numbers that were received between failed recoveries, and `failed_at` the Unix time of the last failure.
function addSubscriber(client, channel, kind) {
  const subscription = client.newSubscription(channel, { recoverable: true, maxResubscribeDelay: 2000 });
  const log = { channel, kind, runs: [[]], failed_at: 0, subscriptions: 0 };
  subscription.on("subscribed", ({ recovered }) => {
    if (log.subscriptions++ && !recovered) {
      log.runs.push([]);
      log.failed_at = Date.now() / 1000;
    }
  });
  subscription.on("publication", ({ data }) => log.runs.at(-1).push(data instanceof Uint8Array ? JSON.parse(Buffer.from(data)) : data));
  subscription.subscribe();
  subscribers.push({ subscription, log });
}

// A member keeps the list of a room's clients: it loads presence whenever it has subscribed, and applies the events.
function addMember(name, channel) {
  const client = createClient("websocket/json");
  const subscription = client.newSubscription(channel, { joinLeave: true, maxResubscribeDelay: 2000 });
  const member = { client, channel, id: "", list: new Set() };
  const load = () =>
    subscription.presence().then(
      ({ clients }) => (member.list = new Set(Object.keys(clients))),
      () => setTimeout(load, 500),
    );
  client.on("connected", (context) => (member.id = context.client));
  subscription.on("subscribed", load);
  subscription.on("join", ({ info }) => member.list.add(info.client));
  subscription.on("leave", ({ info }) => member.list.delete(info.client));
  subscription.subscribe();
  client.connect();
  members.set(name, member);
}

// An editor types tokens that are unique and never deleted, so the final text shows whether an edit was lost.
function addEditor(room) {
  const doc = new Y.Doc();
  const provider = new WebsocketProvider(`ws://${address}/collab`, room, doc, { WebSocketPolyfill: WebSocket, disableBc: true });
  const editor = { room, provider, text: doc.getText("text"), typed: [] };
  const number = editors.push(editor);
  editor.timer = setInterval(() => {
    const token = `${number}.${editor.typed.length} `;
    editor.typed.push(token.trim());
    editor.text.insert(Math.random() < 0.5 ? 0 : editor.text.length, token);
  }, 200);
}

const calls = {
  subscribe: (channels, kinds, count, perClient) => {
    for (let i = 0; i < count; i++) {
      const kind = kinds[Math.floor(i / channels.length) % kinds.length];
      const client = createClient(kind);
      for (let j = i; j < i + perClient; j++) addSubscriber(client, channels[j % channels.length], kind);
      client.connect();
    }
  },
  unsubscribed: () => subscribers.filter(({ subscription }) => subscription.state !== "subscribed").length,
  // Counts the subscribers that have neither received their channel's last number nor failed to recover since `times`.
  behind: (numbers, times) =>
    subscribers.filter(({ log }) => log.runs.at(-1).at(-1) !== numbers[log.channel] && log.failed_at < times[log.channel]).length,
  before: (number) => subscribers.filter(({ log }) => !(log.runs.at(-1).at(-1) >= number)).length,
  logs: () => subscribers.map(({ log }) => log),
  join: (channels) => Object.entries(channels).forEach(([name, channel]) => addMember(name, channel)),
  leave: (names) =>
    names.forEach((name) => {
      members.get(name).client.disconnect();
      members.delete(name);
    }),
  members: () => [...members.values()].map(({ channel, id, list }) => ({ channel, id, list: [...list] })),
  edit: (rooms) => rooms.forEach(addEditor),
  stopTyping: () => editors.forEach(({ timer }) => clearInterval(timer)),
  documents: () => editors.map(({ room, provider, text, typed }) => ({ room, synced: provider.synced, text: text.toString(), typed })),
};

readline.createInterface({ input: process.stdin }).on("line", (line) => {
  const command = JSON.parse(line);
  process.stdout.write(JSON.stringify(calls[command.do](...command.with) ?? null) + "\n");
}).on("close", () => process.exit());
