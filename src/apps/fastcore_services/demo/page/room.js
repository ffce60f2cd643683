// The messages and presence list of one chat room.

const HISTORY_LIMIT = 100;
const MAX_TIME = 8.64e15; // The largest timestamp that a Date can hold.

export class Room {
  people = new Map(); // Maps each client ID to {user, name}.
  missedAfter = null; // The offset of the last message received before a disconnection.
  #messages = new Map(); // Keyed by ID, or by offset for messages without one.
  #hasHistory = false;

  constructor(client, name, changed) {
    this.name = name;
    this.client = client;
    this.changed = changed;
    this.channel = client.newSubscription("chat:" + name, { recoverable: true, joinLeave: true });
    this.channel.on("publication", (publication) => this.#add([publication]));
    this.channel.on("join", ({ info }) => this.#addPerson(info));
    this.channel.on("leave", ({ info }) => {
      this.people.delete(info.client);
      changed();
    });
    // If the connection drops during the catch-up, another "subscribed" event repeats it.
    this.channel.on("subscribed", (context) => this.#catchUp(context).catch(() => {}));
    this.channel.subscribe();
  }

  get messages() {
    return [...this.#messages.values()].sort((one, other) => one.offset - other.offset);
  }

  has(id) {
    return this.#messages.has(id);
  }

  close() {
    this.channel.removeAllListeners();
    this.client.removeSubscription(this.channel);
  }

  /** Loads the presence list. Also loads the latest messages, unless the client has recovered all missed ones. */
  async #catchUp({ wasRecovering, recovered }) {
    const last = this.messages.at(-1)?.offset;
    if (!recovered || !this.#hasHistory) {
      const { publications } = await this.channel.history({ limit: HISTORY_LIMIT, reverse: true });
      this.#messages.clear(); // There may be a gap after the old messages, or the offsets may have been reset.
      this.#add(publications);
      this.#hasHistory = true;
    }
    const { clients } = await this.channel.presence();
    if (wasRecovering && this.messages.at(-1)?.offset > last) this.missedAfter = last;
    this.people.clear();
    Object.values(clients).forEach((info) => this.#addPerson(info));
  }

  #addPerson({ client, user, connInfo }) {
    this.people.set(client, { user, name: connInfo?.name || "anonymous" });
    this.changed();
  }

  /** Adds publications as messages. Their data is sanitized, because any API client can publish. */
  #add(publications) {
    for (const { data, offset } of publications) {
      const { id = offset, user = "", name = "anonymous", text, at } = Object(data);
      const time = Math.abs(at) < MAX_TIME ? Number(at) : undefined;
      if (text !== undefined)
        this.#messages.set(id, { id, offset, user, name: String(name), text: String(text), at: time });
    }
    this.changed();
  }
}
