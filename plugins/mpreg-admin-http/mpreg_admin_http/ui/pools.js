// The strategies of each pool. Pools that run the same ones share a row, so one that differs stands out.

import { byId, listed } from "./dom.js";
import { drawTable } from "./figures.js";
import { TIERS } from "./model.js";

const FAMILIES = { balancer: "Default balancer", routing: "Routing", failure_detector: "Failure detector", gossip: "Gossip", consensus: "Consensus", transport: "Transport" };

export function drawPools(pools) {
  const rows = new Map();
  for (const { id, tier, strategies = {} } of pools.toSorted((a, b) => TIERS.indexOf(a.tier) - TIERS.indexOf(b.tier))) {
    const key = JSON.stringify([tier, ...Object.keys(FAMILIES).map((family) => strategies[family])]);
    if (!rows.has(key)) rows.set(key, { key, strategies, ids: [] });
    rows.get(key).ids.push(id);
  }
  byId("pools").hidden = !pools.some(({ strategies }) => strategies?.gossip);
  const columns = Object.entries(FAMILIES).map(([family, title]) => [title, ({ strategies }) => strategies[family] ?? "unknown", "word"]);
  drawTable("pools-table", [["Pools", ({ ids }) => listed(ids, 12)], ...columns], [...rows.values()]);
}
