// A chat room: what was said in it, and who is there.

const PAGE = 100;
const LAST_TIME = 8.64e15; // that a Date can be

export class Room {
  people = new Map(); // by client: {user, name}
  away = null; // offset behind which stands what was said while we were
  #messages = new Map(); // by id, or offset if it has none
  #hasHistory = false;

  constructor(client, name, changed) {
    this.name = name;
    this.client = client;
    this.changed = changed;
    this.channel = client.newSubscription("chat:" + name, { recoverable: true, joinLeave: true });
    this.channel.on("publication", (publication) => this.#add([publication]));
    this.channel.on("join", ({ info }) => this.#came(info));
    this.channel.on("leave", ({ info }) => {
      this.people.delete(info.client);
      changed();
    });
    // When the connection is cut meanwhile there is another "subscribed".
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

  /** What was missed comes by itself, if the channel still has all of it. Otherwise, as at first, the last messages do. */
  async #catchUp({ wasRecovering, recovered }) {
    const last = this.messages.at(-1)?.offset;
    if (!recovered || !this.#hasHistory) {
      const { publications } = await this.channel.history({ limit: PAGE, reverse: true });
      this.#messages.clear(); // there may be a gap between what we have and these, or the numbers begin anew
      this.#add(publications);
      this.#hasHistory = true;
    }
    const { clients } = await this.channel.presence();
    if (wasRecovering && this.messages.at(-1)?.offset > last) this.away = last;
    this.people.clear();
    Object.values(clients).forEach((info) => this.#came(info));
  }

  #came({ client, user, connInfo }) {
    this.people.set(client, { user, name: connInfo?.name || "somebody" });
    this.changed();
  }

  /** Anything may stand in a publication: your backend, or a command line, sent it. */
  #add(publications) {
    for (const { data, offset } of publications) {
      const { id = offset, user = "", name = "somebody", text, at } = Object(data);
      const time = Math.abs(at) < LAST_TIME ? Number(at) : undefined;
      if (text !== undefined)
        this.#messages.set(id, { id, offset, user, name: String(name), text: String(text), at: time });
    }
    this.changed();
  }
}
