// Requests for keys, which run as a user of the store. Its password stays in memory, and is lost on a reload.

import { Problem, post } from "./api.js";
import { openDialog } from "./dialog.js";
import { h } from "./dom.js";
import { head } from "./elements.js";

let login = null;

export const send = (parts, body = {}) => post(parts, { login, ...body });

const signIn = () =>
  openDialog({
    title: "Sign in to the store",
    text: "The key browser has the permissions of this user.",
    fields: [
      { name: "username", label: "User", value: login?.username ?? "default", required: true },
      { name: "password", label: "Password", type: "password" },
    ],
    action: "Sign in",
    run: async (form) => {
      await send(["login"], { login: form });
      login = form;
      return `Signed in as ${form.username}.`;
    },
  });

// A reload also discards the keys and values that the user has read.
const signOut = () => location.reload();

/** Renders the name of the current user, and the buttons that change it. */
export const userButtons = (user) => [
  h("span", { class: "soft" }, `User: ${user}`),
  h("button", { onclick: signIn }, "Switch user…"),
  login && h("button", { onclick: signOut }, "Forget password"),
];

/** Returns a page that calls `load(route, session)` if the store accepts the login, and otherwise explains why not. */
export const storePage = (title, load) => ({
  manualRefresh: true,
  load: async (route) => {
    try {
      return await load(route, await send(["login"]));
    } catch (error) {
      if (!(error instanceof Problem) || error.status === 401) throw error;
      const action = () =>
        error.status === 403
          ? h("button", { class: "primary", onclick: signIn }, "Sign in to the store…")
          : h("button", { onclick: () => dispatchEvent(new Event("changed")) }, "Try again");
      return () => [
        head(title),
        h("section", { class: "card failure" }, h("p", { role: "alert" }, error.message), action()),
      ];
    }
  },
});
