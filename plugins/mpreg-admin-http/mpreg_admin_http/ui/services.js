// The services of the federation, one page at a time. Those that a finding names come first.

import { byId, count, el, list } from "./dom.js";
import { isOfService } from "./model.js";

const PAGE = 25;
const INSTANCES_MAX = 50; // so many more instances of a service come with each click
const SUMMED_UP = "mpreg.other";
const FRAGMENT = "#services/"; // and the name, percent-encoded: the URL of a service
const TYPING_MS = 250;
const FIGURES = ["req/s", "errors/s", "p50", "p99"]; // labels for a narrow screen, where the table has no head
const ORDER = ["unhealthy", "unknown", "degraded", "healthy"];
const LOOKS = { healthy: "good", degraded: "warning", unknown: "warning", unhealthy: "critical", ejected: "critical" };

export class Services {
  #read = null;
  #named = []; // the services that findings name
  #afters = []; // where each page after the first one begins, up to the current page
  #next = null;
  #rows = [];
  #open = new Map(); // service -> how many of its instances are shown
  #asked = 0;
  #isReading = false;
  #timer = 0;
  #mustScroll = false; // the section is hidden until its first rows have come

  constructor() {
    byId("services-search").addEventListener("input", () => {
      if (linked()) link("");
      clearTimeout(this.#timer);
      this.#timer = setTimeout(() => this.#turn([]), TYPING_MS);
    });
    byId("services-status").addEventListener("change", () => this.#turn([]));
    byId("services-next").addEventListener("click", () => this.#next && this.#turn([...this.#afters, this.#next]));
    byId("services-previous").addEventListener("click", () => this.#turn(this.#afters.slice(0, -1)));
    addEventListener("hashchange", () => (linked() || !location.hash) && this.#select(linked()));
    if (linked()) this.#select(linked());
  }

  /** `read(query)` gives an answer of `/api/services`, or `{error}`. A source without a catalog has none. */
  draw(model, read) {
    this.#read = read;
    const names = model.findings.filter(isOfService).map(({ where }) => where);
    this.#named = [...new Set(names)].filter((name) => name !== SUMMED_UP);
    if (read && !this.#isReading) this.#load();
  }

  /** Show the instances of one service. */
  open(name) {
    link(name === SUMMED_UP ? "" : name);
    this.#select(linked());
    byId("services-search").focus();
  }

  /** Without a name, show all services. */
  #select(name) {
    byId("services-search").value = name;
    byId("services-status").value = "";
    this.#open = new Map(name ? [[name, INSTANCES_MAX]] : []);
    this.#mustScroll = Boolean(name);
    this.#turn([]);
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
      const page = await this.#read({ ...filter, after: this.#afters.at(-1) ?? before(text), limit: PAGE });
      const listed = (page.services ?? []).filter(({ name }) => name.startsWith(text));
      const missing = names.filter((name) => !listed.some((each) => each.name === name));
      const extra = await Promise.all(missing.map((name) => this.#read({ ...filter, name })));
      if (asked !== this.#asked) return;
      const found = extra.flatMap((answer) => answer.services ?? []).filter(({ instances }) => instances.length);
      const rows = new Map([...found, ...listed].map((service) => [service.name, service]));
      this.#rows = [...rows.values()].sort((a, b) => ORDER.indexOf(a.status) - ORDER.indexOf(b.status));
      this.#next = page.next?.startsWith(text) ? page.next : null;
      this.#show(page, Boolean(text || status || this.#afters.length));
    } finally {
      if (asked === this.#asked) this.#isReading = false;
    }
  }

  #show({ error, unreachable = [] }, isNarrowed) {
    const notes = [
      error && `The services cannot be read: ${error}.`,
      !error && !this.#rows.length && "No service matches.",
      unreachable.length && `${unreachable.join(", ")} did not respond, so instances may be missing.`,
      (this.#next || this.#afters.length) && `Page ${this.#afters.length + 1}.`,
    ];
    byId("services-note").textContent = notes.filter(Boolean).join(" ");
    byId("services").hidden = !(this.#rows.length || isNarrowed || error || unreachable.length);
    byId("services-next").hidden = !this.#next;
    byId("services-previous").hidden = !this.#afters.length;
    this.#drawRows();
    if (this.#mustScroll) byId("services").scrollIntoView();
    this.#mustScroll = false;
  }

  #drawRows() {
    const items = this.#rows.map((service) => ({ ...service, shown: this.#open.get(service.name) ?? 0 }));
    const table = byId("services-table");
    const head = table.tHead;
    head.remove(); // `list` takes all children for items
    list(table, items, (item) => item.name, (item) => this.#make(item.name), (body, item) => this.#fill(body, item));
    table.prepend(head);
  }

  /** The buttons stay while their rows are written anew, and so keep the focus. */
  #make(name) {
    const showing = (howMany) => () => {
      this.#open.set(name, howMany(this.#open.get(name) ?? 0));
      if (this.#open.get(name)) link(name);
      else if (linked() === name) link("");
      this.#drawRows();
    };
    const toggle = el("button", { type: "button", class: "link" }, name);
    const more = el("button", { type: "button", class: "link" });
    toggle.addEventListener("click", showing((shown) => (shown ? 0 : INSTANCES_MAX)));
    more.addEventListener("click", showing((shown) => shown + INSTANCES_MAX));
    return el("tbody", {}, el("tr", {}, el("th", { scope: "row" }, toggle)), el("tr", { class: "instance" }, el("td", { colspan: 8 }, more)));
  }

  #fill(body, { status, available, total, traffic, instances, shown }) {
    const [first, last] = [body.firstElementChild, body.lastElementChild];
    while (first.cells.length > 1) first.lastChild.remove();
    while (first.nextSibling !== last) first.nextSibling.remove();
    const regions = [...new Set(instances.map(({ region }) => region))].join(", ");
    first.append(word(status), el("td", { class: "number" }, `${available}/${total}`), el("td", { class: "regions" }, regions), ...figures(traffic));
    first.querySelector("button").setAttribute("aria-expanded", shown > 0);
    if (traffic.concurrency || traffic.overload) last.before(el("tr", { class: "limits" }, el("td", { colspan: 8 }, limits(traffic))));
    last.before(...worstFirst(instances, shown).map(instanceRow));
    last.hidden = !shown || instances.length <= shown;
    last.querySelector("button").textContent = count(Math.max(instances.length - shown, 0), "more instance");
  }
}

/** The service that the page's URL names, or "". */
function linked() {
  const name = location.hash.startsWith(FRAGMENT) ? location.hash.slice(FRAGMENT.length) : "";
  try {
    return decodeURIComponent(name);
  } catch {
    return name; // typed with a bare %
  }
}

/** Put a service, or none, into the address bar and the history. */
function link(name) {
  if (name !== linked()) history.pushState(null, "", name ? FRAGMENT + encodeURIComponent(name) : location.pathname + location.search);
}

/** The last name before all those that begin with a text. */
function before(text) {
  const points = [...text].slice(0, 200).map((each) => each.codePointAt(0));
  return points.length ? String.fromCodePoint(...points.slice(0, -1), Math.max(points.at(-1) - 1, 0), 0x10ffff) : "";
}

function stateOf({ status, breaker, is_failing }) {
  if (status !== "healthy") return status;
  if (["open", "half_open"].includes(breaker)) return "ejected";
  return is_failing ? "degraded" : status;
}

/** The catalog has the instances that are not available last, where a long list would hide them. */
const worstFirst = (instances, most) =>
  instances.toSorted((a, b) => (stateOf(a) === "healthy") - (stateOf(b) === "healthy")).slice(0, most);

function instanceRow(instance) {
  const { id, kind, node, region, endpoints, tags, check, output, breaker, breaker_reason: reason, traffic } = instance;
  const about = [kind === "node" ? "node" : `${kind} at ${node}`, ...endpoints, ...Object.entries(tags).map((tag) => tag.join("="))];
  const name = el(
    "td",
    {},
    el("b", {}, id),
    el("p", { class: "quiet" }, about.join(" · ")),
    traffic.concurrency ? limits(traffic) : null,
    check ? el("p", { class: "quiet" }, `check ${check}`) : null,
    output ? el("p", {}, output) : null,
    breaker !== "closed" ? el("p", {}, `breaker ${breaker.replace("_", "-")}: ${reason}`) : null,
  );
  return el("tr", { class: "instance" }, name, word(stateOf(instance)), el("td"), el("td", {}, region), ...figures(traffic));
}

const word = (status) => el("td", { class: `word ${LOOKS[status] ?? ""}` }, status);

const ms = (value) => (value >= 10_000 ? `${(value / 1000).toFixed(1)} s` : `${value.toFixed(value < 10 ? 1 : 0)} ms`);

/** The concurrency limit and its use, without the figures that are 0. */
function limits({ concurrency, overload }) {
  const { kind, limit, in_flight: inFlight, waiting, queue_ms: queue, declined_rate: declined } = concurrency ?? {};
  const { refused_rate: refused, moved_rate: moved, cross_region_share: left } = overload ?? {};
  const parts = [
    kind && (limit ? `limit ${limit} (${kind})` : `limit: ${kind}`),
    inFlight && `${inFlight} in flight`,
    waiting && `${waiting} waiting`,
    queue && `queue time ${ms(queue)}`,
    declined && `${declined.toFixed(1)}/s declined`,
    refused && `${refused.toFixed(1)}/s refused`,
    moved && `${moved.toFixed(1)}/s moved on`,
    left && `${(100 * left).toFixed(1)} % left the region`,
  ];
  return el("p", { class: refused ? "critical" : left ? "warning" : "quiet" }, parts.filter(Boolean).join(" · "));
}

function figures({ rate, error_rate: errors, p50_ms: p50, p99_ms: p99 }) {
  const texts = p50 == null ? ["–", "–", "–", "–"] : [rate.toFixed(1), errors.toFixed(1), ms(p50), ms(p99)];
  return texts.map((text, at) => el("td", { class: at === 1 && errors ? "number critical" : "number", "data-label": FIGURES[at] }, text));
}
