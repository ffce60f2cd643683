// Clients of npm's centrifuge, unmodified, driven over standard input and output: a JSON object a line.
//
//   {"client":1,"make":{"url":URL,"options":{...}}}                 options.getToken and getData: true to be asked for them
//   {"client":1,"call":7,"method":"publish","arguments":[...]}      answered by {"call":7,"result":..} or {"call":7,"error":..}
//   {"client":1,"channel":"news","make":{"options":{...}}}          a subscription; then calls with "channel" are for it
//   {"ask":3,"result":..}                                           an answer to {"ask":3,"for":"getToken",...}
//
// Whatever a client or subscription tells of is a line with its "event".

const readline = require("readline");
const { Centrifuge } = require("centrifuge");
const WebSocket = require("ws");

const EVENTS = [
  "state", "connecting", "connected", "disconnected", "message", "error",
  "subscribing", "subscribed", "unsubscribed", "publication", "join", "leave",
];

const write = (line) => process.stdout.write(JSON.stringify(line) + "\n");
const clients = new Map();
const asked = new Map();

function ask(about) {
  const number = asked.size + 1;
  write({ ask: number, ...about });
  return new Promise((resolve) => asked.set(number, resolve));
}

function withCallbacks(options, about) {
  const made = { ...options };
  for (const name of ["getToken", "getData"]) if (made[name]) made[name] = (context) => ask({ ...about, for: name, context });
  return made;
}

function tell(emitter, about) {
  for (const event of EVENTS) emitter.on(event, (context) => write({ ...about, event, context }));
  return emitter;
}

async function call(target, { client, call, method, arguments: given = [] }) {
  try {
    write({ client, call, result: (await target[method](...given)) ?? null });
  } catch (error) {
    write({ client, call, error: { code: error.code, message: error.message } });
  }
}

readline.createInterface({ input: process.stdin }).on("line", (line) => {
  const order = JSON.parse(line);
  const { client, channel, make } = order;
  if (order.ask) {
    asked.get(order.ask)(order.result);
  } else if (make && channel) {
    const subscription = clients.get(client).newSubscription(channel, withCallbacks(make.options, { client, channel }));
    tell(subscription, { client, channel });
  } else if (make) {
    const options = { websocket: WebSocket, minReconnectDelay: 20, maxReconnectDelay: 200, ...make.options };
    clients.set(client, tell(new Centrifuge(make.url, withCallbacks(options, { client })), { client }));
  } else {
    const maker = clients.get(client);
    call(channel ? maker.getSubscription(channel) : maker, order);
  }
}).on("close", () => process.exit());
