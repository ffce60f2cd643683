// The chat page: rooms, messages and presence.

import { get } from "./api.js";
import { connect } from "./channels.js";
import { h, show } from "./dom.js";
import { Outbox } from "./outbox.js";
import { person, tint } from "./person.js";
import { Room } from "./room.js";

const ROOMS_MS = 10_000;
const GROUP_MS = 5 * 60_000; // Consecutive messages from one user within this time are grouped.
const ROOM = /^[a-z0-9-]{1,32}$/;

const me = await person();
const client = connect(me.token);
let rooms = [];
let room = null;
const outbox = new Outbox(() => room && draw());

const list = h("ol", { class: "messages", role: "log", "aria-label": "Messages", tabindex: 0 });
const field = h("textarea", { name: "text", rows: 1, maxlength: 2000, "aria-label": "Message", onkeydown: enter });
const form = h("form", { class: "write", onsubmit: send }, field, h("button", { class: "primary" }, "Send"));
const head = h("div", { class: "head" });
const nav = h("nav", { class: "rooms", "aria-label": "Rooms" });
const here = h("aside", { class: "here", "aria-label": "Online users" });
show(document.getElementById("main"), h("div", { class: "chat" }, nav, h("section", { class: "card talk" }, head, list, form), here));

client.on("connected", () => outbox.send());
addEventListener("hashchange", open);
setInterval(refreshRooms, ROOMS_MS);
open();
field.focus();

function open() {
  const requested = location.hash.slice(1);
  room?.close();
  list.replaceChildren();
  room = new Room(client, ROOM.test(requested) ? requested : "lobby", draw);
  field.placeholder = `Say something in ${room.name}`;
  document.title = `${room.name} · fastcore`;
  draw();
  refreshRooms();
}

async function refreshRooms() {
  rooms = await get(["rooms"]).catch(() => rooms);
  draw();
}

function enter(event) {
  if (event.key !== "Enter" || event.shiftKey || event.isComposing) return;
  event.preventDefault();
  form.requestSubmit();
}

function send(event) {
  event.preventDefault();
  if (field.value.trim()) outbox.add(room.name, field.value.trim());
  field.value = "";
}

function draw() {
  const isAtEnd = list.scrollHeight - list.scrollTop - list.clientHeight < 60;
  const users = new Map([...room.people.values()].map((one) => [one.user, one.name]));
  const names = new Set([...rooms.map(({ name }) => name), room.name]);
  show(
    nav,
    [...names].map((name) => {
      const people = name === room.name ? room.people.size : rooms.find((one) => one.name === name).people;
      return h(
        "a",
        { href: "#" + name, "aria-current": name === room.name && "page", "data-key": name },
        h("span", {}, name),
        people > 0 && h("span", { class: "count", title: "people" }, people),
      );
    }),
    h("form", { onsubmit: joinRoom }, h("input", { name: "name", placeholder: "another room", "aria-label": "Another room" })),
  );
  show(head, h("h1", {}, room.name), h("span", { class: "soft" }, users.size === 1 ? "only you" : `${users.size} people`));
  show(list, lines());
  show(
    here,
    h("h2", {}, "Online"),
    h(
      "ul",
      {},
      [...users].map(([user, name]) =>
        h("li", { "data-key": user || "-" }, h("span", { class: "face " + tint(user) }), name, user === me.user && " (you)"),
      ),
    ),
  );
  if (isAtEnd) list.scrollTop = list.scrollHeight;
}

function joinRoom(event) {
  event.preventDefault();
  const field = event.currentTarget.elements.name;
  const name = field.value.trim().toLowerCase().replace(/[^a-z0-9]+/g, "-").slice(0, 32);
  field.value = "";
  if (name) location.hash = name;
}

function lines() {
  const messages = [...room.messages, ...outbox.of(room.name).filter(({ id }) => !room.has(id)).map(asPending)];
  let previous = {};
  return messages.flatMap((message) => {
    const isFirst = message.user !== previous.user || message.at - previous.at > GROUP_MS;
    const wasAway = room.missedAfter !== null && previous.offset === room.missedAfter;
    previous = message;
    return [
      wasAway && h("li", { class: "away soft", "data-key": "away" }, "while you were away"),
      line(message, isFirst || wasAway),
    ].filter(Boolean);
  });
}

function asPending(message) {
  return { ...message, user: me.user, name: me.name, pending: true };
}

function line({ id, user, name, text, at, pending }, isFirst) {
  const kind = [isFirst && "first", user === me.user && "mine", pending && "pending"].filter(Boolean).join(" ");
  return h(
    "li",
    { class: kind, "data-key": id },
    isFirst && h("span", { class: "face " + tint(user), "aria-hidden": "true" }, [...name][0]),
    isFirst && h("b", {}, name),
    isFirst && at && h("time", { datetime: new Date(at).toISOString() }, clock(at)),
    h("p", {}, text),
    pending && h("small", { class: "soft" }, "waiting to be sent"),
  );
}

function clock(at) {
  return new Date(at).toLocaleTimeString([], { hour: "2-digit", minute: "2-digit" });
}
