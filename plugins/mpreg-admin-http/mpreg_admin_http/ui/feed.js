// Recent events, newest first, in sentences: all of this node, and the notable ones of other hubs.

import { byId, clock, el } from "./dom.js";
import { sentence } from "./sentences.js";

const KEPT_MAX = 300;

/** Shown only on demand: these come with each write and message, and if a load changes. A verdict makes a `MemberChanged`. */
const isBusy = ({ event }) =>
  ["StateChanged", "Published", "Verdict"].includes(event.type) || event.change === "updated" || event.status === "committed" ||
  (event.type === "FrameDropped" && event.reason === "unknown_channel"); // usual while a node joins or leaves

export class Feed {
  #list = byId("feed-list");
  #all = byId("feed-all");
  #events = [];
  #remote = [];
  #remoteMark = "[]";
  #waits = false;

  constructor() {
    this.#all.addEventListener("change", () => this.#draw());
  }

  /** Many events may come at once: they are drawn together. */
  add(event) {
    this.#events.push(event);
    if (this.#waits) return;
    this.#waits = true;
    setTimeout(() => this.#draw(), 100);
  }

  /** Show these events in place of those that came before. */
  show(events) {
    this.#events = events;
    this.#draw();
  }

  /** Show these events of other hubs in place of the earlier ones. */
  showRemote(events) {
    const mark = JSON.stringify(events);
    if (mark === this.#remoteMark) return;
    this.#remoteMark = mark;
    this.#remote = events.map((event) => ({ ...event, isRemote: true }));
    this.#draw();
  }

  #draw() {
    this.#waits = false;
    const calm = this.#events.filter((event) => !isBusy(event)).slice(-KEPT_MAX);
    this.#events = [...this.#events.filter(isBusy).slice(-KEPT_MAX), ...calm].sort((a, b) => a.at - b.at);
    const shown = [...(this.#all.checked ? this.#events : calm), ...this.#remote].sort((a, b) => a.at - b.at);
    this.#list.replaceChildren(...shown.toReversed().map(line));
    byId("feed-empty").hidden = shown.length > 0;
  }
}

function line({ at, node, pool, event, isRemote }) {
  const { text, kind } = sentence(event, node);
  const place = `${pool ? ` in pool ${pool}` : ""}${isRemote && event.type !== "MemberChanged" && !text.includes(node) ? `, reported by ${node}` : ""}`;
  return el("li", { class: kind }, el("code", {}, clock(at)), " ", text, place ? el("span", { class: "quiet" }, place) : null);
}
