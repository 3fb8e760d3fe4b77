// A read-only browser for keys, locks and queues: one kind, one prefix and one page at a time.

import { ago, byId, clock, count, el, list, now, put } from "./dom.js";
import { describeInternal } from "./internal_keys.js";

const PAGE = 15;
const TYPING_MS = 250;
const REFRESH_MS = 5000;
const PREVIEW_MAX = 50;
const VALUE_MAX = 20000;
const WAITERS_MAX = 5;

/** For each kind: the route, the field of its response, a row's identity, and the columns as [heading, cell, class]. */
const KINDS = {
  keys: {
    path: "/api/state",
    query: { consistency: "eventual" }, // the page must show the keys without a quorum, too
    field: "entries",
    id: ({ key, scope }) => [key, scope],
    columns: [
      ["Key", ({ key }) => key],
      ["Value", valueOf, "value"],
      ["Scope", ({ scope }) => scope, "word"],
      ["Policy", ({ policy }) => policy, "word"],
      ["Expires", expiry, "word"],
    ],
  },
  locks: {
    path: "/api/locks",
    field: "locks",
    id: ({ name, kind, scope, pool, token }) => [name, kind, scope, pool, token],
    columns: [
      ["Name", ({ name }) => name],
      ["Kind", ({ kind }) => kind, "word"],
      ["Scope", ({ scope }) => scope, "word"],
      ["Holder", ({ holder, since }) => (holder ? el("span", {}, `${holder}, `, ago(since)) : "none")],
      ["Token", ({ token }) => (token ? JSON.stringify(token) : "none"), "number"],
      ["Waiters", ({ waiting }) => waiters(waiting)],
    ],
  },
  queues: {
    path: "/api/queues",
    field: "queues",
    id: ({ name, pool }) => [name, pool],
    columns: [
      ["Queue", ({ name }) => name],
      ["Pool", ({ pool }) => pool],
      ["Ready", ({ waiting }) => waiting.toLocaleString("en"), "number"],
      ["In flight", ({ working }) => working.toLocaleString("en"), "number"],
      ["Delayed", ({ delayed = 0 }) => delayed.toLocaleString("en"), "number"],
      ["Idle workers", ({ workers }) => workers.toLocaleString("en"), "number"],
      ["Size", ({ bytes }) => size(bytes), "number"],
      ["Oldest job", ({ waiting, working, delayed = 0, oldest_s: s }) => (waiting + working + delayed ? duration(s) : "none"), "number"],
      ["Bindings", ({ bindings = [] }) => bindings.join(" ")],
    ],
  },
};

export class Store {
  #read = null;
  #me = "";
  #afters = []; // where each page after the first one begins, up to the current page
  #next = null;
  #asked = 0;
  #readAt = -Infinity; // Infinity while a read is under way
  #timer = 0;

  constructor() {
    byId("store-prefix").addEventListener("input", () => {
      clearTimeout(this.#timer);
      this.#timer = setTimeout(() => this.#turn([]), TYPING_MS);
    });
    byId("store-kind").addEventListener("change", () => this.#turn([]));
    byId("store-next").addEventListener("click", () => this.#next && this.#turn([...this.#afters, this.#next]));
    byId("store-previous").addEventListener("click", () => this.#turn(this.#afters.slice(0, -1)));
  }

  /** `read(path, query)` gives a response of the API, or `{error}`. A source without a node has none. */
  draw(model, read) {
    this.#read = read;
    this.#me = model.me;
    byId("store").hidden = !read;
    if (read && performance.now() - this.#readAt >= REFRESH_MS) this.#load();
  }

  #turn(afters) {
    this.#afters = afters;
    this.#next = null;
    this.#load();
  }

  async #load() {
    const asked = ++this.#asked;
    const [name, prefix] = [byId("store-kind").querySelector(":checked").value, byId("store-prefix").value];
    this.#readAt = Infinity;
    try {
      const query = { ...KINDS[name].query, prefix, after: this.#afters.at(-1) ?? "", limit: PAGE };
      const page = await this.#read(KINDS[name].path, query);
      if (asked === this.#asked) this.#show(name, prefix, page);
    } finally {
      if (asked === this.#asked) this.#readAt = performance.now();
    }
  }

  #show(name, prefix, page) {
    const { field, id, columns } = KINDS[name];
    const rows = page[field] ?? [];
    const table = byId("store-table");
    this.#next = page.next ?? null;
    table.hidden = !rows.length;
    put(table.tHead, el("tr", {}, ...columns.map(([heading, , kind]) => el("th", { class: kind }, heading))));
    const cells = (row) => columns.map(([heading, cell, kind], at) => el("td", { class: kind, "data-label": at > 0 && heading }, cell(row)));
    list(table.tBodies[0], rows, (row) => JSON.stringify([name, id(row)]), () => el("tr"), (element, row) => put(element, ...cells(row)));
    const notes = [
      page.error && `The ${name} cannot be read: ${page.error}.`,
      !page.error && !rows.length && `No ${name}${prefix ? " with this prefix" : ""}.`,
      (this.#next || this.#afters.length) && `Page ${this.#afters.length + 1}.`,
      !page.error && `This list has only what node ${this.#me} can see.`,
    ];
    byId("store-note").textContent = notes.filter(Boolean).join(" ");
    byId("store-next").hidden = !this.#next;
    byId("store-previous").hidden = !this.#afters.length;
  }
}

/** A short value in full; a long one as a preview that opens. */
function valueOf({ key, value, conflicts = [] }) {
  const internal = describeInternal(key, value);
  if (internal) return el("span", { class: "quiet" }, cut(internal.text, VALUE_MAX));
  const text = JSON.stringify(value);
  const note = conflicts.length ? el("span", { class: "quiet" }, ` and ${count(conflicts.length, "concurrent value")}`) : null;
  if (text.length <= PREVIEW_MAX) return el("span", {}, el("code", {}, text), note);
  const summary = el("summary", {}, el("code", {}, cut(text, PREVIEW_MAX)), note);
  return el("details", {}, summary, el("pre", {}, cut(JSON.stringify(value, null, 2), VALUE_MAX)));
}

function waiters(waiting) {
  const more = waiting.length - WAITERS_MAX;
  const names = waiting.slice(0, WAITERS_MAX).map(({ program }) => program).join(", ");
  return more > 0 ? `${names} and ${more.toLocaleString("en")} more` : names || "none";
}

const cut = (text, most) => (text.length > most ? `${text.slice(0, most)}…` : text);

/** The `expires` of a linearizable key is that of its write, and renewals do not move it. */
function expiry({ expires, holder, policy }) {
  if (holder) return `with ${holder}`;
  if (!expires) return "never";
  if (policy === "consensus") return "leased";
  return expires - now() < 86400 ? clock(expires) : new Date(expires * 1000).toISOString().slice(0, 10);
}

const size = (bytes) => (bytes < 1024 ? `${bytes} B` : bytes < 2 ** 20 ? `${(bytes / 1024).toFixed(1)} KiB` : `${(bytes / 2 ** 20).toFixed(1)} MiB`);

const duration = (s) => (s < 120 ? `${Math.floor(s)} s` : s < 7200 ? `${Math.floor(s / 60)} min` : `${Math.floor(s / 3600)} h`);
