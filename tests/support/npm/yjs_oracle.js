// Real Yjs without a server. Reads one JSON request from standard input and writes the result. Updates are in hex.
//
//   {"generate": [SEED, ...]}       for each seed, the updates of a random history of three editors, in causal order
//   {"apply": [[UPDATE, ...], ...], "describe": BOOLEAN}
//                                   for each list, {"content", "pending"} of a document that applied it, or {"error"}

const fs = require("fs");
const Y = require("yjs");
const { RandomEdits, describe, roots } = require("./yjs_content.js");

function generate(seed) {
  const random = new RandomEdits(seed);
  const updates = [];
  const docs = [1, 2, 3].map((client) => {
    const doc = new Y.Doc();
    doc.clientID = client;
    doc.on("update", (update, origin, _, transaction) => transaction.local && updates.push(update));
    return doc;
  });
  for (let step = 0; step < 60; step++) {
    const doc = random.pick(docs);
    if (random.below(4)) random.edit(doc);
    else Y.applyUpdate(doc, Y.encodeStateAsUpdate(random.pick(docs)));
  }
  return updates.map((update) => Buffer.from(update).toString("hex"));
}

function apply(updates) {
  const doc = new Y.Doc();
  doc.on("update", () => {}); // With a listener, as under y-websocket, Yjs encodes everything that it receives.
  try {
    for (const update of updates) Y.applyUpdate(doc, Uint8Array.from(Buffer.from(update, "hex")));
    for (const root of roots(doc)) if (!(root instanceof Y.XmlFragment)) root.toJSON();
  } catch (error) {
    return { error: error.stack };
  }
  return { content: request.describe ? describe(doc) : null, pending: doc.store.pendingStructs !== null };
}

const request = JSON.parse(fs.readFileSync(0, "utf8"));
process.stdout.write(JSON.stringify(request.generate ? request.generate.map(generate) : request.apply.map(apply)));
