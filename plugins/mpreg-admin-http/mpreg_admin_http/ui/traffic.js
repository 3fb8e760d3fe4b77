// Reads the federation's traffic, and gives the same response to every view, so that their figures agree.

import { errorsOf, linkedService, wantsErrors } from "./address.js";
import { byId, clock, count, el, listed } from "./dom.js";
import { errorShare, hasErrors, latency, NO_CALLS, percent, rate, update } from "./figures.js";
import { drawFlows } from "./flows.js";
import { drawService } from "./service.js";
import { Services } from "./services.js";

const WINDOWS = [...byId("window").options].map(({ value }) => value);
const CATALOGS_MAX = 32;
const UNKNOWN = { total: NO_CALLS, services: {}, flows: [], instances: [], versions: {}, callers: [], errors: [], history: [], balancers: [], unreachable: [] };

export class Traffic {
  #services = new Services();
  #map;
  #onFailing;
  #isWindowChosen = false;
  #model;
  #read = null;
  #catalogs = new Map(); // the last response to each recent query
  #name = null;
  #asked = 0;
  #isReading = false;
  #mustScroll = wantsErrors();

  /** `onFailing(names)` gets the services on the page whose requests fail. */
  constructor(map, onFailing) {
    this.#onFailing = onFailing;
    this.#map = map;
    byId("window").addEventListener("change", ({ target }) => this.#chooseWindow(target.value));
    byId("errors-earlier").addEventListener("click", () => this.#chooseWindow(WINDOWS.at(-1)));
    addEventListener("hashchange", () => {
      this.#mustScroll = wantsErrors();
      if (this.#read) this.#load();
    });
    byId("main").addEventListener("click", ({ target }) => {
      if (wantsErrors() && target.hash === location.hash) byId("errors").scrollIntoView();
    });
  }

  /** `read(path, query)` is that of the source. */
  draw(model, read) {
    this.#model = model;
    this.#read = read;
    if (!this.#isReading) this.#load();
  }

  #chooseWindow(window) {
    this.#isWindowChosen = true;
    byId("window").value = window;
    this.#load();
  }

  /** Until the reader chooses a window, the longest replaces an empty one. So a burst is still there when they look. */
  async #readTraffic(service) {
    const read = (window) => this.#read("/api/federation/traffic", { service, window, bounded: true });
    if (this.#isWindowChosen) return read(byId("window").value);
    const recent = await read(WINDOWS[0]);
    if (recent.error || !recent.end || recent.total.requests) return recent;
    const longest = await read(WINDOWS.at(-1));
    return longest.total?.requests ? longest : recent;
  }

  /** What the reader has just asked for comes at once. If the node delays a repetition, the last response stands. */
  async #readCatalog(query) {
    const key = JSON.stringify(query);
    const last = this.#catalogs.get(key);
    const answer = await this.#read("/api/services", last ? { ...query, bounded: true } : query);
    const shown = answer.delayed ? { ...last, delayed: true } : answer;
    this.#catalogs.delete(key);
    this.#catalogs.set(key, shown);
    if (this.#catalogs.size > CATALOGS_MAX) this.#catalogs.delete(this.#catalogs.keys().next().value);
    return shown;
  }

  async #load() {
    const [asked, name] = [++this.#asked, linkedService()];
    if (name !== this.#name) this.#open(name);
    this.#isReading = true;
    const [traffic, catalog] = await Promise.all([
      this.#readTraffic(name),
      name && this.#readCatalog({ name }),
    ]);
    if (asked !== this.#asked) return;
    this.#isReading = false;
    this.#show(name, { ...UNKNOWN, ...traffic }, catalog);
    if (this.#mustScroll) byId("errors").scrollIntoView();
    this.#mustScroll = false;
  }

  #open(name) {
    this.#name = name;
    byId("main").classList.toggle("has-service", Boolean(name));
    byId("lead").hidden = false;
    byId("lead-title").textContent = name || "All services";
    this.#show(name, UNKNOWN, {});
    if (name) scrollTo(0, 0);
    else byId(location.hash.slice(1))?.scrollIntoView();
  }

  #show(name, traffic, catalog) {
    this.#onFailing(Object.keys(traffic.services).filter((each) => hasErrors(traffic.services[each])));
    drawTiles(traffic);
    drawFlows(traffic);
    this.#map.drawFlows(traffic);
    if (name) drawService(name, traffic, catalog);
    else this.#services.draw(this.#model, traffic, (query) => this.#readCatalog(query));
  }
}

function drawTiles({ total, services, window, end, error, unreachable, unlisted, delayed, omitted }) {
  const [worst] = Object.keys(services).sort((a, b) => services[b].errors - services[a].errors);
  const tiles = {
    Requests: window ? rate(total.requests / window) : "–",
    Errors: errorShare(total, errorsOf(worst)),
    "Latency p50": latency(total.p50_ms),
    "Latency p99": latency(total.p99_ms),
    "Served in another region": percent(total.remote, total.requests),
  };
  update(byId("tiles"), ...Object.entries(tiles).map(([title, value]) => el("div", {}, el("dt", {}, title), el("dd", {}, value))));
  if (window && window !== Number(byId("window").value)) byId("window").value = window;
  byId("lead-end").textContent = end ? `as of ${clock(end)} UTC` : error ? "" : "Loading …";
  const notes = [
    error && `The traffic cannot be read: ${error}.`,
    unreachable.length && `Requests from ${listed(unreachable)} are missing: no response.`,
    unlisted && `Requests from ${count(unlisted, "more node")} are missing: the federation is too large to ask all.`,
    delayed && `The traffic is ${end ? "refreshed less often" : "not loaded yet"}: this node limits what its open pages fetch from the others.`,
    omitted && `The lists leave out ${count(omitted, "row")} with the fewest errors and requests. The totals include them.`,
  ];
  byId("lead-note").textContent = notes.filter(Boolean).join(" ");
}
