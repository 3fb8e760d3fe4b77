// Small tools to write the page. Names come from the network, so all text is set as text: nothing here makes HTML.

/** An element. `attributes` with the value `false` or `null` are left out; children are elements or text. */
export const el = (tag, attributes, ...children) => fill(document.createElement(tag), attributes, children);

/** The same for a part of a picture. */
export const svg = (tag, attributes, ...children) =>
  fill(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);

function fill(element, attributes = {}, children = []) {
  for (const [name, value] of Object.entries(attributes)) {
    if (value !== false && value != null) element.setAttribute(name, value === true ? "" : value);
  }
  put(element, ...children);
  return element;
}

/** Put children into an element in place of those it has. `null` is none. */
export function put(element, ...children) {
  element.replaceChildren(...children.filter((child) => child != null));
}

export const byId = (id) => document.getElementById(id);

/**
 * Make the children of `parent` show `items`. An item with the same `key` keeps its element, and so keeps the focus.
 * `fill(element, item)` writes its content, and is only called if the item has changed.
 */
export function list(parent, items, key, make, fill) {
  const old = new Map([...parent.children].map((element) => [element.dataset.key, element]));
  let next = parent.firstElementChild;
  for (const item of items) {
    const name = String(key(item));
    const element = old.get(name) ?? make(item);
    old.delete(name);
    element.dataset.key = name;
    const mark = JSON.stringify(item);
    if (element.shown !== mark) {
      element.shown = mark;
      fill(element, item);
    }
    if (element === next) next = next.nextElementSibling;
    else parent.insertBefore(element, next);
  }
  for (const element of old.values()) element.remove();
}

/** Text with commands between backticks, as the node writes them. */
export const prose = (text) => text.split("`").map((part, at) => (at % 2 ? el("code", {}, part) : part));

/** `17:30:59` in UTC, as in the logs. */
export const clock = (at) => new Date(at * 1000).toISOString().slice(11, 19);

let ahead = 0;
let held = null;

/**
 * Learn how far the node's clock is ahead of the browser's: all ages are those of the node's clock. If it is one of the
 * past, it stands still.
 */
export function setNow(at, isPast = false) {
  ahead = at - Date.now() / 1000;
  held = isPast ? at : null;
}

/** The node's clock. */
export const now = () => held ?? Date.now() / 1000 + ahead;

/** How long ago something was, as text that stays true: see `tick`. */
export function ago(at) {
  const date = new Date(at * 1000).toISOString();
  return el("time", { datetime: date, title: `${date.slice(0, 10)} ${clock(at)} UTC` }, age(at));
}

/** Write all ages anew. */
export function tick() {
  for (const each of document.querySelectorAll("time")) each.textContent = age(Date.parse(each.dateTime) / 1000);
}

function age(at) {
  const s = Math.max(now() - at, 0);
  if (s < 60) return `${Math.floor(s)} s ago`;
  if (s < 3600) return `${Math.floor(s / 60)} min ago`;
  if (s < 172800) return `${Math.floor(s / 3600)} h ago`;
  return `${Math.floor(s / 86400)} days ago`;
}

export const count = (number, one, many = `${one}s`) => `${number.toLocaleString("en")} ${number === 1 ? one : many}`;

/** The first names, and how many more there are. */
export const listed = (names, most = 4) => names.slice(0, most).join(", ") + (names.length > most ? ` and ${names.length - most} more` : "");
