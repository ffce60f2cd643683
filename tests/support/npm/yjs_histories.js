// Runs editing histories against our server and against the y-websocket reference server, and compares the documents.
//
//   node yjs_histories.js URL HISTORY...
//
// A history is a seed or a name in SCRIPTS, and has its own room. Its editors are unmodified y-websocket providers
// connected to URL, and every update that one of them creates is also sent to the reference server in this process.
// The output is one JSON object per line: {"history", "error"} for each history, and {"restart": true} once per wave,
// which asks the caller to restart the server and then write a line to standard input.

const assert = require("assert");
const { once } = require("events");
const readline = require("readline");
const { setTimeout: sleep } = require("timers/promises");
const reference = require("@y/websocket-server/utils");
const encoding = require("lib0/encoding");
const WebSocket = require("ws");
const sync = require("y-protocols/sync");
const { WebsocketProvider } = require("y-websocket");
const Y = require("yjs");
const { RandomEdits, describe, roots } = require("./yjs_content.js");

const WAVE = 50; // Histories that run at the same time.
const STEPS = 60; // Before the restart, and again after it.
const TIMEOUT = 90_000;

// Each function is one transaction of one editor.
const text = (doc) => doc.getText("text");
const afterEmoji = (edit) => [
  (doc) => text(doc).insert(0, "a😀bcd"),
  (doc) => edit(text(doc)),
  (doc) => text(doc).insert(text(doc).length, " more"),
  (doc) => text(doc).insert(text(doc).length, " text"),
];
const setting = (make) => [(doc) => doc.getMap("map").set("value", make())];
const SCRIPTS = {
  "delete-half-of-a-pair": afterEmoji((type) => type.delete(2, 1)),
  "insert-into-a-pair": afterEmoji((type) => type.insert(2, "X")),
  "format-half-of-a-pair": afterEmoji((type) => type.format(0, 2, { bold: true })),
  "quill-diff-inside-a-pair": [
    (doc) => text(doc).insert(0, "x🌀 end"),
    (doc) => text(doc).applyDelta([{ retain: 2 }, { insert: "\udfc6\ud83c" }]),
    (doc) => text(doc).insert(text(doc).length, " more"),
  ],
  "bigint": [(doc) => doc.getMap("map").set("small", 5n), ...setting(() => 2n ** 60n)],
  "subdocument-meta": setting(() => new Y.Doc({ guid: "child", meta: { title: "plans" } })),
  "key-order": setting(() => Object.fromEntries([..."zyxwvutsrq"].map((key) => [key, 1]))),
  "xml-hook": [(doc) => doc.getXmlFragment("xml").insert(0, [new Y.XmlHook("chart")])],
};

const [url, ...histories] = process.argv.slice(2);
const write = (line) => process.stdout.write(JSON.stringify(line) + "\n");
const input = readline.createInterface({ input: process.stdin }).on("close", () => process.exit());
process.setMaxListeners(0); // Each provider adds one.
console.error = (...details) => { // y-protocols only logs an update that it cannot apply.
  console.warn(...details);
  process.exitCode = 1;
};

const clocks = (doc) => Y.encodeStateVector(doc).join();

function assertSame(actual, expected, subject) {
  if (actual === expected) return;
  let at = 0;
  while (actual[at] === expected[at]) at++;
  const excerpt = (content) => content.slice(Math.max(0, at - 80), at + 80).toWellFormed();
  throw new Error(`${subject} has\n${excerpt(actual)}\nbut the reference has\n${excerpt(expected)}`);
}

// Yjs 13.6.33 throws when it restores a map entry whose successor was restored earlier and then garbage-collected. That
// also happens in a single document without any server. The part that it has restored is sent as an ordinary update.
function undoOrRedo(manager, method) {
  try {
    manager[method]();
  } catch (error) {
    if (!(error instanceof TypeError && /^\s*at redoItem /.test(error.stack.split("\n")[1]))) throw error;
    manager.clear();
  }
}

class History {
  constructor(name, referenceUrl) {
    this.room = `history-${name}`;
    this.referenceUrl = referenceUrl;
    this.script = SCRIPTS[name];
    this.random = new RandomEdits(Number(name) || 0);
    this.editors = [];
    this.providers = [];
    this.createdUpdates = 0;
    // Like any Yjs peer, the reference server deletes redundant formatting. Our side needs those edits too.
    this.referenceEdits = [];
  }

  async until(condition, what) {
    for (const deadline = Date.now() + TIMEOUT; !condition(); await sleep(20)) {
      assert(!this.closed, `an editor was closed with ${JSON.stringify(this.closed)}`);
      assert(Date.now() < deadline, `timed out waiting for ${what}`);
    }
  }

  connect(serverUrl, doc) {
    const options = { WebSocketPolyfill: WebSocket, disableBc: true, maxBackoffTime: 500 };
    const provider = new WebsocketProvider(serverUrl, this.room, doc, options);
    provider.on("closed", (event) => { this.closed = event; });
    this.providers.push(provider);
    return provider;
  }

  join() {
    const doc = new Y.Doc({ gc: this.random.below(5) > 0 });
    doc.clientID = this.random.below(2 ** 28) * 16 + this.editors.length;
    const undo = new Y.UndoManager(roots(doc), { captureTimeout: 0, trackedOrigins: new Set(["undoable"]) });
    doc.on("update", (update, origin, _, transaction) => {
      if (!transaction.local) return;
      const message = encoding.createEncoder();
      encoding.writeVarUint(message, 0);
      sync.writeUpdate(message, update);
      this.mirror.send(encoding.toUint8Array(message));
      this.createdUpdates++;
    });
    this.editors.push({ doc, undo, provider: this.connect(url, doc) });
  }

  async begin() {
    this.mirror = new WebSocket(`${this.referenceUrl}/${this.room}`);
    await once(this.mirror, "open");
    this.join();
    this.join();
    const [{ doc: author }] = this.editors;
    this.referenceDoc = reference.getYDoc(this.room);
    this.referenceDoc.on("update", (update, origin, _, transaction) => {
      if (transaction.local) this.referenceEdits.push(update);
    });
    await this.until(() => this.editors.every(({ provider }) => provider.synced), "the first sync");
    for (const edit of this.script ?? []) edit(author);
    await (this.script ? this.compare() : this.edit());
  }

  async edit() {
    const { random } = this;
    for (let step = 0; step < STEPS; step++) {
      const { doc, undo, provider } = random.pick(this.editors);
      const action = random.below(40);
      if (action < 2) provider.disconnect();
      else if (action < 6) provider.connect();
      else if (action < 7) provider.ws?.terminate();
      else if (action < 8 && this.editors.length < 4) this.join();
      else if (action < 13) undoOrRedo(undo, action < 11 ? "undo" : "redo");
      else doc.transact(() => random.several(() => random.edit(doc)), random.pick(["undoable", null]));
      if (!random.below(3)) await sleep(random.below(20));
    }
  }

  async finish() {
    if (!this.script) await this.edit();
    for (const { provider } of this.editors) provider.connect();
    await this.compare();
  }

  // Waits until no update is in flight: every editor writes a marker, and nothing else is created until all have them.
  async settle() {
    const docs = [...this.editors.map(({ doc }) => doc), this.referenceDoc];
    for (let expected; expected !== this.createdUpdates;) {
      for (const { doc } of this.editors) doc.getArray("markers").push([0]);
      expected = this.createdUpdates;
      await this.until(() => docs.every((doc) => clocks(doc) === clocks(docs[0])), "the same clocks everywhere");
      // Only now: a provider would not send deletions that had to wait for content from the server.
      await this.until(() => {
        for (const update of this.referenceEdits.splice(0)) Y.applyUpdate(docs[0], update);
        const [first, ...others] = docs.map((doc) => Y.snapshot(doc));
        return others.every((other) => Y.equalSnapshots(first, other));
      }, "the same deletions everywhere");
    }
  }

  // Returns what a new editor has at the moment when its provider reports that it is synced.
  async download(serverUrl) {
    const doc = new Y.Doc();
    const provider = this.connect(serverUrl, doc);
    let content;
    provider.once("synced", () => {
      content = doc.store.pendingStructs || doc.store.pendingDs ? "incomplete" : describe(doc);
      provider.disconnect();
    });
    await this.until(() => content, "a late joiner");
    return content;
  }

  async compare() {
    await this.settle();
    const expected = await this.download(this.referenceUrl);
    assertSame(await this.download(url), expected, "a late joiner");
    for (const { doc } of this.editors) assertSame(describe(doc), expected, "an editor");
  }

  close() {
    for (const provider of this.providers) {
      provider.destroy();
      provider.doc.destroy();
    }
    this.mirror.terminate();
    this.referenceDoc.destroy();
    reference.docs.delete(this.room);
  }
}

async function main() {
  const server = new WebSocket.Server({ host: "127.0.0.1", port: 0 }).on("connection", reference.setupWSConnection);
  await once(server, "listening");
  while (histories.length) {
    const names = histories.splice(0, WAVE);
    const wave = names.map((name) => new History(name, `ws://127.0.0.1:${server.address().port}`));
    const begun = await Promise.allSettled(wave.map((history) => history.begin()));
    write({ restart: true });
    await once(input, "line");
    await Promise.all(wave.map(async (history, index) => {
      const error = begun[index].reason ?? await history.finish().catch((reason) => reason);
      if (error) console.warn(`${history.room}: ${error.message}`);
      write({ history: names[index], error: error?.stack ?? null });
      history.close();
    }));
  }
  process.stdout.write("", () => process.exit());
}

main();
