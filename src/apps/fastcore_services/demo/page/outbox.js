// Messages on their way. They stay with this tab until the application has them, whatever becomes of the network or the
// page. One that was sent twice is still one message: the application knows it by its id.

import { Problem, post } from "./api.js";
import { say } from "./dialog.js";
import { leave } from "./person.js";

const LONGEST_MS = 8000;
const UNAUTHORIZED = 401;
const TOO_MANY = 429;

export class Outbox {
  #waiting = JSON.parse(sessionStorage.getItem("outbox")) || [];
  #delay = 0;
  #timer = null;
  #isSending = false;

  constructor(changed) {
    this.changed = changed;
    addEventListener("online", () => this.send());
    this.send();
  }

  of(room) {
    return this.#waiting.filter((message) => message.room === room);
  }

  add(room, text) {
    this.#keep([...this.#waiting, { id: crypto.getRandomValues(new Uint32Array(4)).join("-"), room, text }]);
    this.send();
  }

  /** Now, not when the next try would be. */
  async send() {
    clearTimeout(this.#timer);
    if (this.#isSending) return;
    this.#isSending = true;
    try {
      while (this.#waiting.length) {
        const [{ room, ...message }] = this.#waiting;
        await post(["rooms", room, "messages"], message);
        this.#keep(this.#waiting.slice(1));
        this.#delay = 0;
      }
    } catch (error) {
      if (error.status === UNAUTHORIZED) return leave(); // whoever comes then sends it
      if (error instanceof Problem && error.status < 500 && error.status !== TOO_MANY) {
        say(error.message, true); // it would be refused again
        this.#keep(this.#waiting.slice(1));
      }
      this.#delay = Math.min(LONGEST_MS, this.#delay * 2 || 500);
      this.#timer = setTimeout(() => this.send(), this.#delay);
    } finally {
      this.#isSending = false;
    }
  }

  #keep(waiting) {
    this.#waiting = waiting;
    sessionStorage.setItem("outbox", JSON.stringify(waiting));
    this.changed();
  }
}
