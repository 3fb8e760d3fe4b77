// What the doctor finds: what is wrong, since when, what it affects, and what to do.

import { ago, byId, count, el, list, prose, put } from "./dom.js";
import { isOfService } from "./model.js";

const SHOWN_MAX = 6;

byId("findings-more").addEventListener("click", ({ target }) => {
  byId("findings").classList.add("all");
  target.hidden = true;
});

/** `choose(id)` is called for a node that a finding names, and `openService(name)`, if there is one, for a service. */
export function drawFindings(model, choose, openService) {
  const isLink = (finding) => (isOfService(finding) ? Boolean(openService) : model.nodes.has(finding.where));
  const items = model.causes.map((finding) => ({ ...finding, isLink: isLink(finding) }));
  byId("findings").hidden = items.length === 0;
  const more = items.length - SHOWN_MAX;
  byId("findings-more").hidden = more <= 0 || byId("findings").classList.contains("all");
  byId("findings-more").textContent = `Show ${more} more`;
  list(byId("findings-list"), items, keyOf, () => el("li"), (element, finding) => fill(element, finding, isOfService(finding) ? openService : choose));
}

const keyOf = (finding) => `${finding.kind} ${finding.where} ${finding.what}`;

function fill(element, { severity, what, where, since, affects, do: advice, symptoms = [], isLink }, choose) {
  const place = el(isLink ? "button" : "span", { type: isLink && "button", class: isLink && "link" }, where);
  if (isLink) place.addEventListener("click", () => choose(where));
  const isOpen = element.querySelector("details")?.open;
  element.className = severity;
  put(
    element,
    el("p", {}, el("strong", { class: "severity" }, severity), " ", el("b", {}, what)),
    el("p", { class: "quiet" }, place, " · ", ago(since)),
    affects ? el("p", {}, el("span", { class: "quiet" }, "Affects: "), ...prose(affects)) : null,
    advice ? el("p", {}, el("span", { class: "quiet" }, "Fix: "), ...prose(advice)) : null,
    symptoms.length ? el("details", { class: "quiet", open: isOpen }, el("summary", {}, count(symptoms.length, "symptom")), ...symptoms.map(({ what }) => el("p", {}, what))) : null,
  );
}
