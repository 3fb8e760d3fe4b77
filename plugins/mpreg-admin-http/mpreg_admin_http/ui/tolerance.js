// How many failures the federation tolerates, and which single losses have a cost.

import { byId, count, listed } from "./dom.js";
import { drawTable } from "./figures.js";

const READ_MS = 30000; // each read asks all hubs
const SHOWN = 4;
const COSTS = { services: "Services down", pools: "Pools without quorum", nodes: "Nodes cut off" };
const COLUMNS = [["If this fails", ({ key }) => key], ...Object.entries(COSTS).map(([field, title]) => [title, (loss) => listed(loss[field], 2) || "–"])];

let readAt = -Infinity;
let problems = 0;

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
  byId("tolerance-counts").textContent = counts.length ? `Failures that federation-wide consensus survives: ${counts.join(", ")}.` : "";
  drawTable("tolerance-table", COLUMNS, losses.map((loss) => ({ ...loss, key: `${loss.domain} ${loss.name}` })), SHOWN);
  byId("tolerance-note").textContent = unchecked.length ? `Not checked: ${listed(unchecked)}.` : losses.length ? "" : "No single failure stops anything.";
}
