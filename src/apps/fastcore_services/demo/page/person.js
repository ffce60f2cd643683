// Who sits at this browser: a name, and the token that the application signed for it.

import { post, remember } from "./api.js";
import { h, show } from "./dom.js";

const MOODS = ["Curious", "Gentle", "Quick", "Sleepy", "Brave", "Merry", "Quiet", "Lucky"];
const ANIMALS = ["Otter", "Heron", "Badger", "Lynx", "Finch", "Hedgehog", "Seal", "Hare"];
const one = (words) => words[Math.floor(Math.random() * words.length)];

/** {user, name, token}; asks for the name when nobody is known. */
export async function person() {
  const known = JSON.parse(localStorage.getItem("person")) || (await introduced());
  remember(known.token);
  show(
    document.getElementById("you"),
    h("button", { title: "Be somebody else", onclick: leave }, h("span", { class: "face " + tint(known.user) }), known.name),
  );
  return known;
}

/** He is asked for his name again. */
export function leave() {
  localStorage.removeItem("person");
  location.reload();
}

/** A class with the colour that this user has everywhere. */
export const tint = (user) => "tint" + ([...String(user)].reduce((sum, letter) => sum * 31 + letter.charCodeAt(0), 7) % 8);

function introduced() {
  return new Promise((resolve) => {
    const problem = h("p", { class: "bad", role: "alert" });
    const name = localStorage.getItem("name") || `${one(MOODS)} ${one(ANIMALS)}`;
    const field = h("input", { name: "name", value: name, maxlength: 40, required: true, autocomplete: "nickname" });
    const form = h(
      "form",
      {
        class: "card login",
        onsubmit: async (event) => {
          event.preventDefault();
          try {
            const made = await post(["people"], { name: field.value });
            localStorage.setItem("name", made.name);
            localStorage.setItem("person", JSON.stringify(made));
            show(document.getElementById("main"));
            resolve(made);
          } catch (error) {
            problem.textContent = error.message;
          }
        },
      },
      h("h1", {}, "What are you called?"),
      h("label", {}, "Others see this name.", field),
      problem,
      h("button", { class: "primary" }, "Come in"),
    );
    show(document.getElementById("main"), form);
    field.focus();
    field.select();
  });
}
