// The current user: a display name, and a token signed by the application.

import { post, setToken } from "./api.js";
import { h, show } from "./dom.js";

const MOODS = ["Curious", "Gentle", "Quick", "Sleepy", "Brave", "Merry", "Quiet", "Lucky"];
const ANIMALS = ["Otter", "Heron", "Badger", "Lynx", "Finch", "Hedgehog", "Seal", "Hare"];
const pick = (words) => words[Math.floor(Math.random() * words.length)];

/** Returns {user, name, token}. Prompts for a name if no user is stored. */
export async function person() {
  const known = JSON.parse(localStorage.getItem("person")) || (await promptForName());
  setToken(known.token);
  show(
    document.getElementById("you"),
    h("button", { title: "Switch user", onclick: signOut }, h("span", { class: "face " + tint(known.user) }), known.name),
  );
  return known;
}

/** Discards the stored user and reloads the page, which prompts for a name again. */
export function signOut() {
  localStorage.removeItem("person");
  location.reload();
}

/** Returns the CSS class for a user's color, which depends only on the user ID. */
export const tint = (user) => "tint" + ([...String(user)].reduce((sum, letter) => sum * 31 + letter.charCodeAt(0), 7) % 8);

function promptForName() {
  return new Promise((resolve) => {
    const problem = h("p", { class: "bad", role: "alert" });
    const name = localStorage.getItem("name") || `${pick(MOODS)} ${pick(ANIMALS)}`;
    const field = h("input", { name: "name", value: name, maxlength: 40, required: true, autocomplete: "nickname" });
    const form = h(
      "form",
      {
        class: "card login",
        onsubmit: async (event) => {
          event.preventDefault();
          try {
            const account = await post(["people"], { name: field.value });
            localStorage.setItem("name", account.name);
            localStorage.setItem("person", JSON.stringify(account));
            show(document.getElementById("main"));
            resolve(account);
          } catch (error) {
            problem.textContent = error.message;
          }
        },
      },
      h("h1", {}, "What is your name?"),
      h("label", {}, "Others see this name.", field),
      problem,
      h("button", { class: "primary" }, "Join"),
    );
    show(document.getElementById("main"), form);
    field.focus();
    field.select();
  });
}
