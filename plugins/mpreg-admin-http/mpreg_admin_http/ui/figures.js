// Rates, shares and latencies as text, and the tables that show them.

import { byId, el, list, put } from "./dom.js";

export const NO_CALLS = { requests: 0, errors: 0, remote: 0, p50_ms: null, p99_ms: null };
const ROWS = 20; // so many more come with each click
const NOTABLE_ERRORS = 0.01; // as a share of the requests
const LOOKS = { healthy: "good", "has errors": "warning", degraded: "warning", unknown: "warning", unhealthy: "critical", ejected: "critical" };

/** Only 0 is shown as 0. */
export const number = (value) => value.toLocaleString("en", value < 1 ? { maximumSignificantDigits: 2 } : { maximumFractionDigits: 1 });
export const rate = (value) => `${number(value)} req/s`;
export const duration = (ms) => (ms < 1000 ? `${number(ms)} ms` : `${number(ms / 1000)} s`);
/** A percentile comes from a histogram whose buckets are a fifth wide, so it has two digits at most. */
export const latency = (ms) => (ms == null ? "–" : duration(Number(ms.toPrecision(2))));
export const percent = (part, all) => (all ? `${number((100 * part) / all)} %` : "–");

export const hasErrors = ({ errors, requests }) => errors > NOTABLE_ERRORS * requests;
/** Health checks can pass while requests fail. */
export const statusWith = (status, figures) => (status === "healthy" && hasErrors(figures) ? "has errors" : status);
export const badge = (status) => el("span", { class: `badge ${LOOKS[status] ?? ""}` }, status);
export const quiet = (text) => (text ? el("p", { class: "quiet" }, text) : null);

/** The columns of a row that has `figures` of a `window`. `errorsOf(row)` is the URL that explains its errors. */
export const figureColumns = (errorsOf) => [
  ["Req/s", ({ figures, window }) => (window ? number(figures.requests / window) : "–"), "number"],
  ["Errors", (row) => errorShare(row.figures, errorsOf(row)), "number"],
  ["p50", ({ figures }) => latency(figures.p50_ms), "number"],
  ["p99", ({ figures }) => latency(figures.p99_ms), "number"],
];

export const errorShare = ({ errors, requests }, href) =>
  errors ? el("a", { class: "critical", href }, percent(errors, requests)) : percent(0, requests);

/** Like `put`, but only what differs is replaced, so the focus and selected text stay. */
export function update(element, ...children) {
  const wanted = element.cloneNode();
  put(wanted, ...children);
  const [old, fresh] = [[...element.childNodes], [...wanted.childNodes]];
  for (const [at, node] of fresh.entries()) {
    if (!old[at]) element.append(node);
    else if (!old[at].cloneNode().isEqualNode(node.cloneNode())) old[at].replaceWith(node);
    else if (!old[at].isEqualNode(node)) update(old[at], ...node.childNodes);
  }
  for (const node of old.slice(fresh.length)) node.remove();
}

/** Fill a table. A column is `[title, row => content, class]`, and a row has a `key`. On a phone, each cell has its title. */
export function drawTable(id, columns, rows, first = ROWS) {
  const table = byId(id);
  const shown = first + (table.extra ?? 0);
  table.hidden = rows.length === 0;
  update(table.createTHead(), el("tr", {}, ...columns.map(([title, , kind]) => el("th", { class: kind }, title))));
  const cell = ([title, , kind], at) => (at ? el("td", { class: kind, "data-label": title }) : el("th", { scope: "row" }));
  const fill = (tr, row) => columns.forEach(([, content], at) => update(tr.cells[at], ...[content(row)].flat()));
  list(table.tBodies[0] ?? table.createTBody(), rows.slice(0, shown), (row) => row.key, () => el("tr", {}, ...columns.map(cell)), fill);
  if (rows.length <= shown) return table.deleteCaption();
  update(table.createCaption(), el("button", { type: "button", class: "link" }, `${number(rows.length - shown)} more`));
  table.caption.firstChild.onclick = () => {
    table.extra = shown - first + ROWS;
    drawTable(id, columns, rows, first);
  };
}

export const DELAYED = "The instances are refreshed less often: this node limits what its open pages fetch from the others.";
