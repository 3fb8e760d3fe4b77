// How many failures the federation tolerates, and which single losses have a cost.

import { byId, count, el, put } from "./dom.js";

const READ_MS = 30000; // each read asks all hubs
const SHOWN_MAX = 8;
const COSTS = { pools: "no quorum in", services: "no instance of", nodes: "no hub for" };

let readAt = -Infinity;
let problems = 0;

const listed = (names) => names.slice(0, SHOWN_MAX).join(", ") + (names.length > SHOWN_MAX ? ` and ${names.length - SHOWN_MAX} more` : "");

/** `read(path)` is that of the source, if it has one. */
export async function drawTolerance(model, read) {
  if (model.hidesFindings) byId("tolerance").hidden = true;
  if (!read || model.hidesFindings || (performance.now() - readAt < READ_MS && problems === model.findings.length)) return;
  readAt = performance.now();
  problems = model.findings.length;
  const { error, tolerated, losses, unchecked } = await read("/api/doctor/tolerance");
  byId("tolerance").hidden = Boolean(error);
  if (error) return;
  const counts = Object.entries(tolerated).map(([domain, number]) => count(number, domain));
  byId("tolerance-counts").textContent = counts.length ? `Failures that the global pool tolerates: ${counts.join(", ")}.` : "";
  const lines = losses.slice(0, SHOWN_MAX).map((loss) => {
    const costs = Object.entries(COSTS).filter(([field]) => loss[field].length);
    return `Without ${loss.domain} ${loss.name}: ${costs.map(([field, words]) => `${words} ${listed(loss[field])}`).join("; ")}`;
  });
  if (losses.length > SHOWN_MAX) lines.push(`${losses.length - SHOWN_MAX} more losses have a cost.`);
  if (unchecked.length) lines.push(`Not checked: the pools and instances of ${listed(unchecked)}`);
  put(byId("tolerance-losses"), ...lines.map((line) => el("li", {}, line)));
}
