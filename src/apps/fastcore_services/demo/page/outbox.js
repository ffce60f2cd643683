// Unsent messages. They stay in session storage until the server accepts them, so they survive outages and page reloads.
// The server deduplicates retries by message ID.

import { Problem, post } from "./api.js";
import { showToast } from "./dialog.js";
import { signOut } from "./person.js";

const MAX_DELAY_MS = 8000;
const UNAUTHORIZED = 401;
const TOO_MANY = 429;

export class Outbox {
  #pending = JSON.parse(sessionStorage.getItem("outbox")) || [];
  #delay = 0;
  #timer = null;
  #isSending = false;

  constructor(changed) {
    this.changed = changed;
    addEventListener("online", () => this.send());
    this.send();
  }

  of(room) {
    return this.#pending.filter((message) => message.room === room);
  }

  add(room, text) {
    this.#save([...this.#pending, { id: crypto.getRandomValues(new Uint32Array(4)).join("-"), room, text }]);
    this.send();
  }

  /** Sends the pending messages now, without waiting for the retry timer. */
  async send() {
    clearTimeout(this.#timer);
    if (this.#isSending) return;
    this.#isSending = true;
    try {
      while (this.#pending.length) {
        const [{ room, ...message }] = this.#pending;
        await post(["rooms", room, "messages"], message);
        this.#save(this.#pending.slice(1));
        this.#delay = 0;
      }
    } catch (error) {
      if (error.status === UNAUTHORIZED) return signOut(); // The message is sent after the next sign-in.
      if (error instanceof Problem && error.status < 500 && error.status !== TOO_MANY) {
        showToast(error.message, true); // A retry would be rejected too, so drop the message.
        this.#save(this.#pending.slice(1));
      }
      this.#delay = Math.min(MAX_DELAY_MS, this.#delay * 2 || 500);
      this.#timer = setTimeout(() => this.send(), this.#delay);
    } finally {
      this.#isSending = false;
    }
  }

  #save(pending) {
    this.#pending = pending;
    sessionStorage.setItem("outbox", JSON.stringify(pending));
    this.changed();
  }
}
