// Elements are made anew whenever something is shown, and what differs is put into those that are there already: so focus,
// selection and scrolling stay where they are. What comes from others is only ever text.

const SVG = new Set(["svg", "path", "line", "circle", "g"]);
const EVENTS = ["onclick", "onsubmit", "onchange", "onkeydown", "onpointermove", "onpointerleave"];
const USERS = new Set(["open"]); // attributes that whoever looks at the page has changed

export function h(name, properties = {}, ...children) {
  const made = SVG.has(name)
    ? document.createElementNS("http://www.w3.org/2000/svg", name)
    : document.createElement(name);
  for (const [key, value] of Object.entries(properties)) {
    if (EVENTS.includes(key)) made[key] = value;
    else if (value !== undefined && value !== null && value !== false)
      made.setAttribute(key, value === true ? "" : value);
  }
  made.append(...children.flat(Infinity).filter((child) => child !== undefined && child !== null && child !== false));
  return made;
}

/** A word about what stands before it. */
export const badge = (text, kind = "") => [" ", h("span", { class: "badge " + kind }, text)];

/** Makes these the children of target. `data-key` says which of many are the same. */
export function show(target, ...children) {
  const wanted = [...h("div", {}, ...children).childNodes];
  const keyed = new Map(
    [...target.children].filter((child) => child.dataset.key).map((child) => [child.dataset.key, child]),
  );
  wanted.forEach((made, place) => {
    const key = made.dataset?.key;
    let old = target.childNodes[place] || null;
    if (key && old?.dataset?.key !== key && keyed.has(key)) {
      target.insertBefore(keyed.get(key), old);
      old = target.childNodes[place];
    }
    if (old && old.nodeName === made.nodeName && old.dataset?.key === key) patch(old, made);
    else target.insertBefore(made, old);
  });
  while (target.childNodes.length > wanted.length) target.lastChild.remove();
}

function patch(old, made) {
  if (old.nodeType === Node.TEXT_NODE) {
    if (old.data !== made.data) old.data = made.data;
    return;
  }
  for (const { name } of [...old.attributes])
    if (!made.hasAttribute(name) && !USERS.has(name)) old.removeAttribute(name);
  for (const { name, value } of made.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  for (const event of EVENTS) if (old[event] !== made[event]) old[event] = made[event];
  show(old, ...made.childNodes);
}
