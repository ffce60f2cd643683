// Minimal DOM rendering. Each render builds new elements and patches the differences into the document, which preserves
// focus, selection and scroll position. Strings are always inserted as text, never as HTML.

const SVG = new Set(["svg", "path", "line", "circle", "g", "foreignObject"]);
const EVENTS = ["onclick", "onsubmit", "onchange", "onkeydown", "onpointermove", "onpointerleave"];
const USER_ATTRIBUTES = new Set(["open"]); // Attributes that the user toggles, which a patch must keep.

export function h(name, properties = {}, ...children) {
  const node = SVG.has(name)
    ? document.createElementNS("http://www.w3.org/2000/svg", name)
    : document.createElement(name);
  for (const [key, value] of Object.entries(properties)) {
    if (EVENTS.includes(key)) node[key] = value;
    else if (value !== undefined && value !== null && value !== false)
      node.setAttribute(key, value === true ? "" : value);
  }
  node.append(...children.flat(Infinity).filter((child) => child !== undefined && child !== null && child !== false));
  return node;
}

/** Renders a small label, preceded by a space. */
export const badge = (text, kind = "") => [" ", h("span", { class: "badge " + kind }, text)];

/** Updates the children of `target` to match `children`. `data-key` identifies list items across renders. */
export function show(target, ...children) {
  const wanted = [...h("div", {}, ...children).childNodes];
  const keyed = new Map(
    [...target.children].filter((child) => child.dataset.key).map((child) => [child.dataset.key, child]),
  );
  wanted.forEach((node, index) => {
    const key = node.dataset?.key;
    let old = target.childNodes[index] || null;
    if (key && old?.dataset?.key !== key && keyed.has(key)) {
      target.insertBefore(keyed.get(key), old);
      old = target.childNodes[index];
    }
    if (old && old.nodeName === node.nodeName && old.dataset?.key === key) patch(old, node);
    else target.insertBefore(node, old);
  });
  while (target.childNodes.length > wanted.length) target.lastChild.remove();
}

function patch(old, node) {
  if (old.nodeType === Node.TEXT_NODE) {
    if (old.data !== node.data) old.data = node.data;
    return;
  }
  for (const { name } of [...old.attributes])
    if (!node.hasAttribute(name) && !USER_ATTRIBUTES.has(name)) old.removeAttribute(name);
  for (const { name, value } of node.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  for (const event of EVENTS) if (old[event] !== node[event]) old[event] = node[event];
  show(old, ...node.childNodes);
}
