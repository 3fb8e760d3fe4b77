// A running node as the source of the page.
//
// A source has `follow(reader)` and `look()`, and perhaps `read(path, query)`. It calls
//   reader.picture(picture)   how things stand: `status`, `federation` and `PARTS`, with the answers of the API as `docs/reference/http.md` has them
//   reader.event(event)       something happened: an event as `/api/events` tells it
//   reader.remoteEvents(all)  the recent events of other hubs, in place of the earlier ones
//   reader.trouble(trouble)   `{kind, text}` if it cannot read, or null if it can again
//   reader.events(events)     all that happened until then, in place of what was told before
// `run_source.js` does the same with the virtual clock of a simulated run: it `isPast`, so its clock stands still between
// two pictures, and these have its `traffic`. Nothing else on the page knows where data comes from.

import { frames } from "./stream.js";

const PARTS = {
  doctor: "/api/doctor",
  topology: "/api/topology",
  members: "/api/members",
  proposals: "/api/consensus/proposals",
};

/** A role with grants may not read these. The page does without them, and does not fill the audit log with retries. */
const FOR_VIEWERS = {
  doctor: { findings: [], isHidden: true },
};

const LOOK_MS = 3000;
const HIDDEN_MS = 30000;
const SOON_MS = 500;
const ANSWER_MS = 8000;
const TOKEN = `mpreg-token:${location.pathname}`; // one proxy may serve several federations

class Trouble extends Error {
  constructor(kind, text = "", status = 0) {
    super(text);
    this.status = status;
    this.told = { kind, text };
  }
}

const unreachable = () => {
  throw new Trouble("unreachable");
};

/** A fencing token or a stored value may exceed 2^53. `JSON.stringify` then still writes its exact digits. */
const keepLargeIntegers = (_, value, context) =>
  context?.source && Number.isInteger(value) && !Number.isSafeInteger(value) ? JSON.rawJSON(context.source) : value;

export class NodeSource {
  #reader;
  #timer = 0;
  #isLooking = false;
  #isNews = false;
  #wantsToken = false;
  #refused = new Set();
  #listening = null;
  #last = "all"; // an id that no node gave out: the stream begins with the oldest event that is kept

  follow(reader) {
    this.#reader = reader;
    document.addEventListener("visibilitychange", () => this.look());
    this.look();
  }

  /** Keep the token while the tab is open, and try again. */
  login(token) {
    sessionStorage.setItem(TOKEN, token);
    this.#refused.clear();
    this.#wantsToken = false;
    this.look();
  }

  /** Read everything now, and again after a while. A hidden page reads seldom, and closes its stream. */
  async look() {
    if (this.#isLooking || this.#wantsToken) return;
    this.#isLooking = true;
    this.#isNews = false;
    const begun = performance.now();
    try {
      const federation = await this.#get("/api/federation"); // first: it waits for dead hubs, and the rest would be old by then
      const status = await this.#get("/api/status");
      const parts = Object.entries(PARTS).map(async ([name, path]) => [name, await this.#part(name, path)]);
      const picture = { status, federation, ...Object.fromEntries(await Promise.all(parts)) };
      this.#reader.trouble(null);
      this.#reader.picture(picture);
      if (!document.hidden) this.#readRemoteEvents();
      if (document.hidden) this.#listening?.abort();
      else if (!this.#listening) this.#listen();
    } catch (error) {
      this.#listening?.abort();
      if (!(error instanceof Trouble)) throw error;
      this.#wantsToken = error.told.kind === "token"; // do not fill the audit log with refusals
      this.#reader.trouble(error.told);
    } finally {
      this.#isLooking = false;
      this.#plan(document.hidden ? HIDDEN_MS : Math.max(SOON_MS, begun + LOOK_MS - performance.now()));
    }
  }

  async #part(name, path) {
    try {
      if (!this.#refused.has(name)) return await this.#get(path);
    } catch (error) {
      if (error.status !== 403 || !(name in FOR_VIEWERS)) throw error;
      this.#refused.add(name);
    }
    return FOR_VIEWERS[name];
  }

  /** A response of the API, or `{error, status}`: the rest of the page does not depend on it. */
  async read(path, query = {}) {
    try {
      return await this.#get(`${path}?${new URLSearchParams(query)}`, keepLargeIntegers);
    } catch (error) {
      if (!(error instanceof Trouble)) throw error;
      return { error: error.told.text || "the node does not respond", status: error.status };
    }
  }

  /** It waits for other hubs, so the picture does not wait for it. */
  async #readRemoteEvents() {
    const { events } = await this.read("/api/federation/events");
    if (events) this.#reader.remoteEvents(events);
  }

  #plan(ms) {
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => this.look(), ms);
  }

  async #get(path, reviver) {
    const answer = await this.#fetch(path, AbortSignal.timeout(ANSWER_MS));
    return answer.text().then((text) => JSON.parse(text, reviver)).catch(unreachable);
  }

  async #fetch(path, signal, headers = {}) {
    const token = sessionStorage.getItem(TOKEN);
    const all = token ? { ...headers, authorization: `Bearer ${token}` } : headers;
    const url = `.${path}`; // relative to the page, which a reverse proxy may serve below a path
    const answer = await fetch(url, { headers: all, signal, cache: "no-store" }).catch(unreachable);
    if (answer.ok) return answer;
    const said = await answer.json().catch(() => ({}));
    if (!said?.error?.message && [502, 503, 504].includes(answer.status)) unreachable(); // a proxy answered for the node
    const kind = answer.status === 401 || answer.status === 403 ? "token" : "refused";
    throw new Trouble(kind, said?.error?.message ?? `HTTP status ${answer.status}`, answer.status);
  }

  async #listen() {
    const listening = new AbortController();
    this.#listening = listening;
    try {
      const answer = await this.#fetch("/api/events", listening.signal, { "last-event-id": this.#last });
      for await (const frame of frames(answer)) {
        if (frame.event === "message") this.#hear(frame);
      }
    } catch (error) {
      if (!(error instanceof Trouble)) throw error; // the next `look` tells what is wrong
    } finally {
      this.#listening = null;
    }
  }

  #hear(frame) {
    this.#last = frame.id;
    this.#reader.event({ id: frame.id, ...JSON.parse(frame.data) });
    if (this.#isNews || this.#isLooking) return;
    this.#isNews = true;
    this.#plan(SOON_MS);
  }
}
