// Describes the content of a Yjs document exactly, and edits it at random.

const Y = require("yjs");

const ROOTS = { text: Y.Text, array: Y.Array, map: Y.Map, xml: Y.XmlFragment };
const roots = (doc) => Object.entries(ROOTS).map(([name, type]) => doc.get(name, type));

const sorted = (entries) => [...entries].sort(([a], [b]) => (a < b ? -1 : 1));
const describeEntries = (entries) => entries.map(([key, value]) => [key, describeValue(value)]);

// Keeps the distinctions that JSON loses: BigInt, -0, NaN, undefined, binary data and the order of keys.
function describeValue(value) {
  if (value instanceof Y.Text) {
    const runs = [];
    for (const { insert, attributes = {} } of value.toDelta()) {
      const format = JSON.stringify(sorted(Object.entries(attributes)));
      const last = runs.at(-1);
      if (typeof insert !== "string") runs.push({ embed: describeValue(insert), format });
      else if (last?.text !== undefined && last.format === format) last.text += insert.toWellFormed();
      else runs.push({ text: insert.toWellFormed(), format });
    }
    return [value.constructor.name, runs, describeEntries(sorted(Object.entries(value.getAttributes())))];
  }
  if (value instanceof Y.Map) return [value.constructor.name, value.hookName, describeEntries(sorted(value.entries()))];
  if (value instanceof Y.XmlElement) {
    const attributes = describeEntries(sorted(Object.entries(value.getAttributes())));
    return [value.nodeName, attributes, value.toArray().map(describeValue)];
  }
  if (value instanceof Y.AbstractType) return [value.constructor.name, value.toArray().map(describeValue)];
  if (value instanceof Y.Doc) return ["Doc", value.guid, value.gc, value.autoLoad, describeValue(value.meta)];
  if (value instanceof Uint8Array) return ["bytes", [...value]];
  if (Array.isArray(value)) return ["list", value.map(describeValue)];
  if (value !== null && typeof value === "object") return ["object", describeEntries(Object.entries(value))];
  return `${typeof value} ${Object.is(value, -0) ? "-0" : String(value).toWellFormed()}`;
}

const describe = (doc) => JSON.stringify(roots(doc).map(describeValue));

// No lone surrogates: when Yjs splits text after one, it overwrites the next character in the author's copy only.
const WORDS = ["a", "bc", " word", "é", "日本語", "😀", "🌀🏆", "x😀y", "👨‍👩‍👧", "\n", "\0", "\ufeff"];
const SCALARS = [
  null, true, false, 0, -0, -1, 2 ** 31, 2 ** 53 - 1, 0.5, 0.1, 1e300, NaN, -Infinity, 5n, 2n ** 60n, -(2n ** 63n), "", "😀",
];
const KEYS = ["z", "a", "m", "😀", ""];

class RandomEdits {
  constructor(seed) {
    this.state = Math.imul(seed + 1, 2654435761) >>> 0;
    this.serial = 0;
  }

  below(limit) {
    this.state = (Math.imul(this.state, 1664525) + 1013904223) >>> 0;
    return Math.floor((this.state / 2 ** 32) * limit);
  }

  pick(choices) {
    return choices[this.below(choices.length)];
  }

  call(...choices) {
    return this.pick(choices)();
  }

  several(make) {
    return Array.from({ length: 1 + this.below(3) }, make);
  }

  plain(depth = 0) {
    const member = () => (this.below(8) ? this.plain(depth + 1) : undefined);
    if (depth > 2 || this.below(2)) return this.pick(SCALARS);
    return this.call(
      () => Uint8Array.from(this.several(() => this.below(256))),
      () => this.several(member),
      () => Object.fromEntries(this.several(() => [this.pick(KEYS), member()])),
    );
  }

  value() {
    if (this.below(3)) return this.plain();
    const options = () => ({ meta: this.plain(), autoLoad: !this.below(2), gc: !this.below(2) });
    return this.call(
      () => new Y.Map([[this.pick(KEYS), this.plain()]]),
      () => new Y.Array(),
      () => new Y.Text(this.pick(WORDS)),
      () => new Y.XmlFragment(),
      () => new Y.Doc({ guid: `subdocument ${this.serial++}`, ...options() }),
      () => this.node(),
    );
  }

  node() {
    return this.call(() => new Y.XmlElement("p"), () => new Y.XmlText(this.pick(WORDS)), () => new Y.XmlHook("hook"));
  }

  // Returns a root type or one of its descendants.
  target(doc) {
    let type = this.pick([doc.getText("text"), ...roots(doc)]);
    while (this.below(4)) {
      const members = type instanceof Y.Text ? type.toDelta().map(({ insert }) => insert)
        : type instanceof Y.Map ? [...type.values()] : type.toArray();
      const nested = members.filter((member) => member instanceof Y.AbstractType);
      if (!nested.length) break;
      type = this.pick(nested);
    }
    return type;
  }

  edit(doc) {
    const type = this.target(doc);
    if (type instanceof Y.Map) {
      const key = this.pick(KEYS);
      return this.below(4) ? type.set(key, this.value()) : type.delete(key);
    }
    const at = this.below(3) ? this.below(type.length + 1) : type.length; // Also inside of surrogate pairs.
    const count = Math.min(type.length - at, 1 + this.below(4));
    if (count && !this.below(3)) return type.delete(at, count);
    if (type instanceof Y.Text) return this.editText(type, at, count);
    if (type instanceof Y.XmlElement && this.below(2)) return type.setAttribute(this.pick(KEYS), this.plain());
    const element = (value) => (typeof value === "bigint" ? [value] : value); // Y.Array rejects a bare BigInt.
    return type.insert(at, this.several(() => (type instanceof Y.Array ? element(this.value()) : this.node())));
  }

  editText(text, at, count) {
    // Yjs splits a surrogate pair locally, without sending an update, if formatting it changes nothing. New values avoid that.
    const attributes = () => ({ [this.pick(["bold", "link"])]: this.call(() => this.serial++, () => [this.serial++]) });
    const embed = () => this.call(() => ({ z: 1e300, a: [this.pick(WORDS), "\ud83d", null] }), () => new Y.Map());
    this.call(
      () => text.insert(at, this.pick(WORDS)),
      () => this.several(() => text.insert(text.length, this.pick(WORDS))),
      () => text.insert(at, this.pick(WORDS), attributes()),
      () => text.insertEmbed(at, embed()),
      () => (count ? text.format(at, count, attributes()) : text.format(0, text.length, { bold: null })),
    );
  }
}

module.exports = { RandomEdits, describe, roots };
