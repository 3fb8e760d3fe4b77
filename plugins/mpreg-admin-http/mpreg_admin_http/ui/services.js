// The services of the federation, one page at a time. The first page also has the troubled and the busiest ones.

import { errorsOf, urlOf } from "./address.js";
import { byId, el, listed } from "./dom.js";
import { badge, DELAYED, drawTable, figureColumns, NO_CALLS, quiet, statusWith } from "./figures.js";
import { isOfService, SUMMED_UP } from "./model.js";

const PAGE = 10;
const TYPING_MS = 250;
const ORDER = ["unhealthy", "no instance", "unknown", "degraded", "has errors", "healthy"];
const COLUMNS = [
  ["Service", ({ key }) => (key === SUMMED_UP ? [el("a", { href: urlOf(key) }, "other calls"), quiet("too varied to count by name")] : el("a", { href: urlOf(key) }, key))],
  ["Status", ({ key, status }) => (key === SUMMED_UP ? null : badge(status)), "plain"],
  ["Instances", ({ available, total }) => `${available}/${total}`, "number"],
  ...figureColumns(({ key }) => errorsOf(key)),
];

export class Services {
  #read = null;
  #named = []; // the services that findings name, and those with the most errors and calls
  #afters = []; // where each page after the first one begins, up to the current page
  #next = null;
  #rows = [];
  #figures = new Map();
  #window = 0;
  #asked = 0;
  #isReading = false;
  #timer = 0;

  constructor() {
    byId("services-search").addEventListener("input", () => {
      clearTimeout(this.#timer);
      this.#timer = setTimeout(() => this.#turn([]), TYPING_MS);
    });
    byId("services-status").addEventListener("change", () => this.#turn([]));
    byId("services-next").addEventListener("click", () => this.#next && this.#turn([...this.#afters, this.#next]));
    byId("services-previous").addEventListener("click", () => this.#turn(this.#afters.slice(0, -1)));
  }

  /** `read(query)` gives an answer of `/api/services`, or `{error}`. */
  draw(model, { services, window }, read) {
    this.#read = read;
    this.#figures = new Map(Object.entries(services));
    this.#window = window;
    const troubled = model.findings.filter(isOfService).map(({ where }) => where).filter((name) => name !== SUMMED_UP);
    const busy = Object.keys(services).sort((a, b) => services[b].errors - services[a].errors).slice(0, PAGE);
    this.#named = [...new Set([...troubled, ...busy])];
    this.#drawRows();
    if (!this.#isReading) this.#load();
  }

  #turn(afters) {
    this.#afters = afters;
    this.#next = null;
    if (this.#read) this.#load();
  }

  /** The catalog is ordered by name, so a search reads from just before its text. It may also be an instance's id. */
  async #load() {
    const asked = ++this.#asked;
    const [text, status] = [byId("services-search").value.trim(), byId("services-status").value];
    const filter = status ? { status } : {};
    const names = this.#afters.length ? [] : text ? [text] : this.#named;
    this.#isReading = true;
    try {
      const page = await this.#read({ ...filter, after: this.#afters.at(-1) ?? before(text), limit: PAGE + 1 });
      const matches = (page.services ?? []).filter(({ name }) => name.startsWith(text));
      const onPage = matches.slice(0, PAGE);
      const missing = names.filter((name) => !onPage.some((each) => each.name === name));
      const extra = await Promise.all(missing.map((name) => this.#read({ ...filter, name })));
      if (asked !== this.#asked) return;
      const found = extra.flatMap((answer) => answer.services ?? []).filter(({ instances }) => instances.length);
      const unserved = missing.filter((name, at) => extra[at].error && !status && this.#figures.has(name));
      const bare = (name) => ({ name, status: extra[missing.indexOf(name)].status === 404 ? "no instance" : "unknown", available: 0, total: 0 });
      this.#rows = [...new Map([...found, ...onPage, ...unserved.map(bare)].map((service) => [service.name, service])).values()];
      this.#next = matches.length > PAGE ? onPage.at(-1).name : null;
      this.#show(page, Boolean(text || status || this.#afters.length));
    } finally {
      if (asked === this.#asked) this.#isReading = false;
    }
  }

  #show({ error, delayed, unreachable = [] }, isNarrowed) {
    const notes = [
      error && `The services cannot be read: ${error}.`,
      !error && !this.#rows.length && (isNarrowed ? "No service matches." : "There are no services yet. They appear here once a program serves one, or an application is registered."),
      unreachable.length && `${listed(unreachable)} did not respond, so instances may be missing.`,
      delayed && DELAYED,
      (this.#next || this.#afters.length) && `Page ${this.#afters.length + 1}.`,
    ];
    byId("services-note").textContent = notes.filter(Boolean).join(" ");
    byId("services").hidden = false;
    byId("services-next").hidden = !this.#next;
    byId("services-previous").hidden = !this.#afters.length;
    this.#drawRows();
  }

  /** The order does not depend on the rates, so that rows stay where they are. */
  #drawRows() {
    const rows = this.#rows.map(({ name, status, available, total }) => ({ key: name, status, available, total, window: this.#window, figures: this.#figures.get(name) ?? NO_CALLS }));
    for (const row of rows) row.status = statusWith(row.status, row.figures);
    const rank = ({ status, figures }) => 3 * ORDER.indexOf(status) + !figures.errors + !figures.requests;
    drawTable("services-table", COLUMNS, rows.sort((a, b) => rank(a) - rank(b) || (a.key < b.key ? -1 : 1)), Infinity);
  }
}

/** The last name before all those that begin with a text. */
function before(text) {
  const points = [...text].slice(0, 200).map((each) => each.codePointAt(0));
  return points.length ? String.fromCodePoint(...points.slice(0, -1), Math.max(points.at(-1) - 1, 0), 0x10ffff) : "";
}
