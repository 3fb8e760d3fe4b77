// Proposals with their votes, and the clusters that programs have registered. Open and troubled ones come first.

import { ago, byId, count, el, list, put } from "./dom.js";
import { describeInternal } from "./internal_keys.js";

const SHOWN_MAX = 12;

export function drawProposals(proposals) {
  const isOpen = ({ status }) => status === "pending";
  const sorted = proposals.toSorted((a, b) => isOpen(b) - isOpen(a) || b.created - a.created);
  draw("proposals", sorted, fillProposal);
}

/** Of the clusters below other hubs, a node knows only the `summaries`. */
export function drawClusters(clusters, summaries) {
  const isHealthy = ({ status }) => status === "healthy";
  const sorted = clusters.toSorted((a, b) => isHealthy(a) - isHealthy(b) || (a.id < b.id ? -1 : 1));
  const below = summaries.map((hub) => ({ ...hub, id: `below ${hub.id}`, isSummary: true }));
  draw("clusters", [...sorted, ...below], (element, item) => (item.isSummary ? fillSummary : fillCluster)(element, item));
}

function fillSummary(element, { id, services, region }) {
  put(element, el("p", {}, el("b", {}, id)), el("p", { class: "quiet" }, `${cut(services.join(", "))} · ${region}`));
}

function draw(name, items, fill) {
  byId(name).hidden = items.length === 0;
  list(byId(`${name}-list`), items.slice(0, SHOWN_MAX), (item) => item.id, () => el("li"), fill);
  const more = items.length - SHOWN_MAX;
  byId(`${name}-more`).textContent = more > 0 ? `${more.toLocaleString("en")} more` : "";
}

function fillProposal(element, { key, value, proposer, status, votes, needed, created, pool }) {
  const voters = (wanted) => Object.keys(votes).filter((voter) => votes[voter] === wanted);
  const [yes, no] = [voters(true), voters(false)];
  element.className = { committed: "good", pending: "" }[status] ?? "warning";
  const internal = describeInternal(key, value);
  const what = internal ? [el("b", {}, internal.title), `: ${cut(internal.text)}`] : [el("b", {}, key), " = ", el("code", {}, cut(JSON.stringify(value)))];
  put(
    element,
    el("p", {}, ...what),
    el("p", {}, `${status} with ${count(yes.length, "vote")} (quorum ${needed})`),
    yes.length ? el("p", { class: "quiet" }, `For: ${cut(yes.join(", "))}`) : null,
    no.length ? el("p", {}, `Against: ${cut(no.join(", "))}`) : null,
    el("p", { class: "quiet" }, `by ${proposer} in ${pool}, `, ago(created)),
  );
}

function fillCluster(element, { id, services, status, hub, node, region, load }) {
  element.className = status === "healthy" ? "good" : "critical";
  put(
    element,
    el("p", {}, el("b", {}, id), ` ${status}`, load ? `, load ${load.toFixed(2)}` : null),
    el("p", { class: "quiet" }, `${cut(services.join(", "))} · ${node || hub}, ${region}`),
  );
}

const cut = (text) => (text.length > 120 ? `${text.slice(0, 120)}…` : text);
