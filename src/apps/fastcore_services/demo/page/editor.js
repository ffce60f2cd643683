// The editor page: a shared Yjs document with each user's cursor.

import { defaultKeymap } from "@codemirror/commands";
import { EditorState } from "@codemirror/state";
import { EditorView, keymap, placeholder } from "@codemirror/view";
import { yCollab, yUndoManagerKeymap } from "y-codemirror.next";
import { WebsocketProvider } from "y-websocket";
import * as Y from "yjs";
import { act } from "./dialog.js";
import { h, show } from "./dom.js";
import { signOut, person, tint } from "./person.js";
import { address, showConnectionState } from "./realtime.js";

const ROOM = /^[a-z0-9-]{1,64}$/;
const UNAUTHORIZED = 4401;

const me = await person();
const requested = location.hash.slice(1);
const name = ROOM.test(requested) ? requested : "notes";
const text = new Y.Doc();
const provider = new WebsocketProvider(address("/collab"), name, text, { params: { token: me.token } });
const shared = text.getText("text");
const undoManager = new Y.UndoManager(shared);
const { awareness } = provider;

provider.on("status", ({ status }) => showConnectionState(status === "connected"));
const head = h("div", { class: "head" });
const warning = h("p", { class: "bad", role: "alert", hidden: true });
const container = h("div", { class: "card paper" });
show(document.getElementById("main"), head, warning, container);
// The server has rejected this client permanently, so the provider does not reconnect.
provider.on("closed", ({ code, reason }) => {
  if (code === UNAUTHORIZED) return signOut();
  warning.textContent = `Your changes are not being saved: ${reason}. Copy them, and reload the page.`;
  warning.hidden = false;
});
const color = getComputedStyle(document.querySelector("#you .face")).backgroundColor;
const colorLight = `color-mix(in srgb, ${color} 30%, transparent)`; // The color of this user's selection.
awareness.setLocalStateField("user", { name: me.name, id: me.user, color, colorLight });
awareness.on("change", draw);
draw();

const view = new EditorView({
  parent: container,
  state: EditorState.create({
    doc: shared.toString(),
    extensions: [
      EditorView.cspNonce.of(document.querySelector("script[nonce]").nonce),
      EditorView.lineWrapping,
      EditorView.contentAttributes.of({ "aria-label": "Document" }),
      placeholder("Write something. Anyone who opens this page can edit with you."),
      keymap.of([...yUndoManagerKeymap, ...defaultKeymap]),
      yCollab(shared, awareness, { undoManager }),
    ],
  }),
});
view.focus();
addEventListener("hashchange", () => location.reload());

function draw() {
  const users = new Map([...awareness.getStates().values()].filter(({ user }) => user).map(({ user }) => [user.id, user]));
  show(
    head,
    h("h1", {}, name),
    h(
      "ul",
      { class: "writers", "aria-label": "Online users" },
      [...users.values()].map(({ id, name }) =>
        h("li", { "data-key": id }, h("span", { class: "face " + tint(id) }), name, id === me.user && " (you)"),
      ),
    ),
    h(
      "div",
      { class: "buttons" },
      h("button", { onclick: () => act(() => navigator.clipboard.writeText(location.href), "Copied.") }, "Copy link"),
      h("a", { class: "button", href: "#" + crypto.getRandomValues(new Uint32Array(1))[0].toString(36) }, "New document"),
    ),
  );
}
