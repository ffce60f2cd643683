// Drives unmodified centrifuge clients through standard input and output, with one JSON object per line.
//
//   {"client":1,"make":{"url":URL,"options":{...}}}                 creates a client; getToken or getData: true enables that callback
//   {"client":1,"call":7,"method":"publish","arguments":[...]}      replies {"call":7,"result":..} or {"call":7,"error":..}
//   {"client":1,"channel":"news","make":{"options":{...}}}          creates a subscription, the target of calls with "channel"
//   {"callback":3,"result":..}                                      the result for {"callback":3,"for":"getToken",...}
//
// Each event of a client or subscription is written as a line with an "event" field.

const readline = require("readline");
const { Centrifuge } = require("centrifuge");
const WebSocket = require("ws");

const EVENTS = [
  "state", "connecting", "connected", "disconnected", "message", "error",
  "subscribing", "subscribed", "unsubscribed", "publication", "join", "leave",
];

const write = (line) => process.stdout.write(JSON.stringify(line) + "\n");
const clients = new Map();
const callbacks = new Map();

function invokeCallback(source) {
  const number = callbacks.size + 1;
  write({ callback: number, ...source });
  return new Promise((resolve) => callbacks.set(number, resolve));
}

function withCallbacks(options, source) {
  const result = { ...options };
  for (const name of ["getToken", "getData"]) if (result[name]) result[name] = (context) => invokeCallback({ ...source, for: name, context });
  return result;
}

function forwardEvents(emitter, source) {
  for (const event of EVENTS) emitter.on(event, (context) => write({ ...source, event, context }));
  return emitter;
}

async function call(target, { client, call, method, arguments: args = [] }) {
  try {
    write({ client, call, result: (await target[method](...args)) ?? null });
  } catch (error) {
    write({ client, call, error: { code: error.code, message: error.message } });
  }
}

readline.createInterface({ input: process.stdin }).on("line", (line) => {
  const command = JSON.parse(line);
  const { client, channel, make } = command;
  if (command.callback) {
    callbacks.get(command.callback)(command.result);
  } else if (make && channel) {
    const subscription = clients.get(client).newSubscription(channel, withCallbacks(make.options, { client, channel }));
    forwardEvents(subscription, { client, channel });
  } else if (make) {
    const options = { websocket: WebSocket, minReconnectDelay: 20, maxReconnectDelay: 200, ...make.options };
    clients.set(client, forwardEvents(new Centrifuge(make.url, withCallbacks(options, { client })), { client }));
  } else {
    const instance = clients.get(client);
    call(channel ? instance.getSubscription(channel) : instance, command);
  }
}).on("close", () => process.exit());
