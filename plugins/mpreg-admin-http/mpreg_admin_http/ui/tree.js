// The tree of nodes, with the keys of a tree view: https://www.w3.org/WAI/ARIA/apg/patterns/treeview/

import { ago, byId, count, el, list, put } from "./dom.js";
import { sorted, STATES } from "./model.js";
import { found, rowsOf } from "./rows.js";

export class Tree {
  #root = byId("tree");
  #search = byId("search");
  #toggled = new Map();
  #shown = new Map();
  #rows = [];
  #at = ""; // the key of the row that has the focus, or would get it
  #model;
  #choose;

  /** `choose(id)` is called for the node that the reader wants to know more of. */
  constructor(choose) {
    this.#choose = choose;
    this.#search.addEventListener("input", () => this.draw(this.#model));
    this.#root.addEventListener("click", (event) => this.#onClick(event));
    this.#root.addEventListener("keydown", (event) => this.#onKey(event));
  }

  draw(model) {
    if (!model) return;
    this.#model = model;
    const text = this.#search.value.trim();
    this.#rows = text ? found(model, text) : rowsOf(model, this.#toggled, this.#shown);
    if (!this.#rows.some((row) => keyOf(row) === this.#at)) this.#at = this.#rows.length ? keyOf(this.#rows[0]) : "";
    const items = this.#rows.map((row) => ({ ...row, ...this.#about(row), isAt: keyOf(row) === this.#at }));
    list(this.#root, items, keyOf, () => el("div", { role: "treeitem" }), fill);
    byId("tree-empty").hidden = items.length > 0;
  }

  #about(row) {
    if (row.more) return {};
    const { tier, region, state, since, below, size, version, isIll } = this.#model.nodes.get(row.id);
    return { tier, region, state, since, below, size, version, isIll, isMe: row.id === this.#model.me };
  }

  #onClick(event) {
    const element = event.target.closest("[role=treeitem]");
    const row = this.#rows.find((each) => keyOf(each) === element?.dataset.key);
    if (!row) return;
    this.#moveTo(row);
    if (event.target.closest(".twist")) this.#toggle(row, !row.isOpen);
    else this.#open(row);
  }

  #onKey(event) {
    const at = this.#rows.findIndex((row) => keyOf(row) === this.#at);
    const row = this.#rows[at];
    if (!row || event.ctrlKey || event.metaKey || event.altKey) return;
    const hasChildren = !row.more && this.#model.nodes.get(row.id).children.length > 0;
    const keys = {
      ArrowDown: () => this.#moveTo(this.#rows[at + 1]),
      ArrowUp: () => this.#moveTo(this.#rows[at - 1]),
      Home: () => this.#moveTo(this.#rows[0]),
      End: () => this.#moveTo(this.#rows.at(-1)),
      ArrowRight: () => (row.isOpen ? this.#moveTo(this.#rows[at + 1]) : hasChildren && this.#toggle(row, true)),
      ArrowLeft: () => (row.isOpen ? this.#toggle(row, false) : this.#moveTo(this.#above(at))),
      Enter: () => this.#open(row),
      " ": () => this.#open(row),
    };
    if (!keys[event.key]) return;
    event.preventDefault();
    keys[event.key]();
  }

  #above(at) {
    return this.#rows.slice(0, at).findLast((row) => row.level < this.#rows[at].level);
  }

  #open(row) {
    if (!row.more) this.#choose(row.id);
    else {
      this.#shown.set(row.id, (this.#shown.get(row.id) ?? 0) + 1);
      this.draw(this.#model);
    }
  }

  #toggle(row, isOpen) {
    this.#toggled.set(row.id, isOpen);
    this.draw(this.#model);
  }

  #moveTo(row) {
    if (!row) return;
    this.#at = keyOf(row);
    this.draw(this.#model);
    [...this.#root.children].find((each) => each.dataset.key === this.#at)?.focus();
  }
}

const keyOf = (row) => (row.more ? `more ${row.id}` : `node ${row.id}`);

function fill(element, row) {
  element.ariaLevel = row.level;
  element.tabIndex = row.isAt ? 0 : -1;
  element.className = `row level-${Math.min(row.level, 6)} ${row.state ?? "more"}`;
  if (row.more) {
    const all = row.more.reduce((sum, [, number]) => sum + number, 0);
    const how = row.more.length > 1 ? `: ${inWords(row.more)}` : `, ${all > 1 ? "all " : ""}${STATES[row.more[0][0]].word}`;
    put(element, el("span", { class: "twist" }), count(all, "more node") + how);
    return;
  }
  element.ariaExpanded = row.size ? String(row.isOpen) : null;
  const place = row.tier === "cluster" ? row.region : `${row.tier} hub, ${row.region}`;
  put(
    element,
    el("span", { class: "twist", "aria-hidden": "true" }, row.size ? (row.isOpen ? "▾" : "▸") : ""),
    row.isIll && row.state === "alive" ? el("span", { class: "sign ill", "aria-hidden": "true" }, "▲") : sign(row.state),
    el("b", {}, row.id),
    el("span", { class: "quiet" }, row.isMe ? `${place} · this page` : place),
    row.state === "alive" ? null : el("span", { class: "state" }, `${STATES[row.state].word} `, row.since == null ? null : ago(row.since)),
    row.isIll ? el("span", { class: "ill" }, "critical problem") : null,
    row.size ? bar(row) : null,
  );
}

/** A coloured sign for a state. A screen reader says the word, unless the state is the usual one. */
export function sign(state) {
  const { sign: text, word } = STATES[state];
  return el("span", { class: `sign ${state}`, title: word, role: "img", "aria-label": word }, text);
}

/** How the nodes below a hub are, as a bar and in words. */
function bar(row) {
  const counts = sorted(row.below);
  const parts = counts.map(([state, number]) => {
    const part = el("i", { class: state });
    part.style.flexGrow = number;
    return part;
  });
  const isCalm = counts.length === 1 && counts[0][0] === "alive";
  const words = isCalm ? count(row.size, "node") : `${count(row.size, "node")}: ${inWords(counts)}`;
  return el("span", { class: "below" }, el("span", { class: "bar", "aria-hidden": "true" }, ...parts), words);
}

export const inWords = (counts) =>
  counts.map(([state, number]) => `${number.toLocaleString("en")} ${STATES[state].word}`).join(", ");
