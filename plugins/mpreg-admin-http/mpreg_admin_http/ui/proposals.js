// Proposals with their votes. Open ones come first.

import { ago, byId, count, el, list, put } from "./dom.js";
import { describeInternal } from "./internal_keys.js";

const SHOWN_MAX = 12;

export function drawProposals(proposals) {
  const isOpen = ({ status }) => status === "pending";
  const sorted = proposals.toSorted((a, b) => isOpen(b) - isOpen(a) || b.created - a.created);
  byId("proposals").hidden = sorted.length === 0;
  list(byId("proposals-list"), sorted.slice(0, SHOWN_MAX), (item) => item.id, () => el("li"), fillProposal);
  const more = sorted.length - SHOWN_MAX;
  byId("proposals-more").textContent = more > 0 ? `${more.toLocaleString("en")} more` : "";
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
    el("p", { class: "quiet" }, `by ${proposer} in pool ${pool}, `, ago(created)),
  );
}

const cut = (text) => (text.length > 120 ? `${text.slice(0, 120)}…` : text);
