// Builds and updates elements. Every string passes through here and becomes visible text.

import { clip, visible } from "./format.js";

const SVG_TAGS = ["svg", "g", "line", "circle", "text", "polyline", "title"];
/** Characters of a name that a list shows. */
const NAME_SHOWN_MAX = 48;

export function byId(id) {
  return document.getElementById(id);
}

function toNodes(children) {
  return children.flat(Infinity)
    .filter((child) => child !== null && child !== undefined && child !== false)
    .map((child) => child instanceof Node ? child : document.createTextNode(visible(child)));
}

/** An element; a string in place of the attributes is its class. */
export function el(tag, attributes, ...children) {
  const made = SVG_TAGS.includes(tag)
    ? document.createElementNS("http://www.w3.org/2000/svg", tag)
    : document.createElement(tag);
  const entries = typeof attributes === "string" ? { class: attributes } : attributes;
  for (const [key, value] of Object.entries(entries)) made.setAttribute(key, visible(value));
  made.append(...toNodes(children));
  return made;
}

/** Text with its line breaks and tabs. */
export function block(className, text) {
  return el("pre", className, document.createTextNode(visible(text, "\n\t")));
}

/** A user's name, which keeps its writing direction to itself. */
export function name(text) {
  return el("bdi", { title: text }, clip(text, NAME_SHOWN_MAX));
}

/** Makes `parent` hold `children`. What is there stays if it can, with its focus and selection. */
export function show(parent, ...children) {
  const wanted = toNodes(children);
  const present = [...parent.childNodes];
  wanted.forEach((child, index) => {
    if (index < present.length) update(present[index], child);
    else parent.append(child);
  });
  for (const surplus of present.slice(wanted.length)) surplus.remove();
}

function update(present, wanted) {
  if (present.isEqualNode(wanted)) return;
  if (present.nodeName !== wanted.nodeName || !(present instanceof Element)) {
    present.replaceWith(wanted);
    return;
  }
  for (const key of present.getAttributeNames()) {
    if (!wanted.hasAttribute(key)) present.removeAttribute(key);
  }
  for (const attribute of wanted.attributes) present.setAttribute(attribute.name, attribute.value);
  show(present, [...wanted.childNodes]);
}

/**
 * The rows of a table. A column is `[title, classes, cell]`, where `cell` is a function of an item.
 * The class `wide` leaves a column out on a phone.
 */
export function rows(items, columns) {
  if (!items.length) return [];
  const head = el("tr", {}, columns.map(([title, classes]) => el("th", classes, title)));
  const row = (item) =>
    el("tr", {}, columns.map(([, classes, cell]) => el("td", classes, cell(item))));
  return [head, ...items.map(row)];
}
