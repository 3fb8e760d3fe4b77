// Everything that is known of one node, beside the page.

import { ago, byId, count, el } from "./dom.js";
import { isOfService } from "./model.js";
import { sorted, STATES } from "./model.js";
import { inWords, sign } from "./tree.js";

export class Details {
  #panel = byId("details");
  #id = "";
  #before = null; // had the focus when the details were opened
  #choose;
  #shown = "";

  constructor(choose) {
    this.#choose = choose;
    byId("details-close").addEventListener("click", () => this.close());
    document.addEventListener("keydown", (event) => event.key === "Escape" && this.close());
  }

  open(id, model) {
    if (this.#panel.hidden) this.#before = document.activeElement;
    this.#id = id;
    this.#panel.hidden = false;
    this.draw(model);
    byId("details-title").focus();
  }

  close() {
    if (this.#panel.hidden) return;
    this.#panel.hidden = true;
    this.#before?.focus();
  }

  draw(model) {
    if (this.#panel.hidden) return;
    const node = model.nodes.get(this.#id);
    const findings = model.findings.filter((finding) => finding.where === this.#id && !isOfService(finding));
    const clusters = model.clusters.filter((cluster) => (cluster.node || cluster.hub) === this.#id);
    const member = model.details.get(this.#id);
    const shown = JSON.stringify([node, member, findings, clusters, model.rtts.get(this.#id)], (name, value) =>
      name === "at" ? undefined : value,
    );
    if (shown === this.#shown) return;
    this.#shown = shown;
    byId("details-title").textContent = this.#id;
    const facts = node ? this.#facts(node, member, model) : [["Status", "It is no longer in the federation."]];
    const rows = facts.filter(([, value]) => value != null && value !== "");
    byId("details-body").replaceChildren(
      ...findings.map((finding) => el("p", { class: `finding ${finding.severity}` }, finding.what)),
      el("dl", {}, ...rows.flatMap(([name, value]) => [el("dt", {}, name), el("dd", {}, ...[value].flat())])),
      ...clusters.map((each) => el("p", {}, el("b", {}, `Instance ${each.id}`), ` ${each.status}: `, each.services.join(", "))),
    );
  }

  #facts(node, member, model) {
    const rtt = model.rtts.get(node.id);
    const { latitude, longitude } = node.coordinates ?? {};
    const tags = Object.entries(member?.tags ?? {}).map(([name, value]) => `${name}=${value}`);
    return [
      ["Status", [sign(node.state), ` ${STATES[node.state].word}`, ...(node.since == null ? [] : [", ", ago(node.since)])]],
      ["Tier", node.tier === "cluster" ? "leaf" : `${node.tier} hub`],
      ["Region", node.region],
      ["Parent hub", node.parent && model.nodes.has(node.parent) ? this.#link(node.parent) : node.parent],
      ["Attached nodes", node.size ? `${count(node.size, "node")}: ${inWords(sorted(node.below))}` : null],
      ["Address", member?.address],
      ["HTTP port", member?.ports.http || null],
      ["Round-trip time", rtt == null ? null : `${rtt.toFixed(1)} ms from ${model.me}`],
      ["Load", member?.load ? member.load.toFixed(2) : null],
      ["Version", node.version],
      ["Coordinates", node.coordinates ? `${latitude.toFixed(2)}, ${longitude.toFixed(2)}` : null],
      ["Tags", tags.join(", ")],
      ["Reported by", node.pool && [`${node.seenBy} in ${node.pool}`, ...(node.state === "unknown" ? [", ", ago(node.at)] : [])]],
    ];
  }

  #link(id) {
    const button = el("button", { type: "button", class: "link" }, id);
    button.addEventListener("click", () => this.#choose(id));
    return button;
  }
}
