// Which rows of the tree are shown. Pure. Trouble comes first and is opened; many calm nodes are one row.

import { sorted } from "./model.js";

const OPEN_MAX = 60; // a federation of so many nodes is shown whole
const CHILDREN_MAX = 30; // of more children, the last ones are one row
const MORE = 100; // so many more rows come with a click on that row
const FOUND_MAX = 200;

/**
 * The rows, from top to bottom: `{id, level, isOpen}` for a node, `{id, level, more}` for those that are not shown.
 * `toggled` has what the reader opened or closed (id -> boolean), `shown` how many more children (id -> number).
 */
export function rowsOf(model, toggled, shown) {
  const rows = [];
  const isLarge = model.nodes.size > OPEN_MAX;
  const add = (ids, parent, level) => {
    const isSummed = isLarge && !toggled.get(parent);
    const worthARow = isSummed ? ids.filter((id) => !isCalm(model.nodes.get(id), level)) : ids;
    const most = Math.min(worthARow.length, CHILDREN_MAX) + (shown.get(parent) ?? 0) * MORE;
    const listed = ids.length <= most + 1 ? ids : ids.slice(0, most);
    for (const id of listed) {
      const node = model.nodes.get(id);
      const isOpen = node.children.length > 0 && (toggled.get(id) ?? opensItself(model, node, level));
      rows.push({ id, level, isOpen });
      if (isOpen) add(node.children, id, level + 1);
    }
    const rest = ids.slice(listed.length).map((id) => model.nodes.get(id));
    if (rest.length) rows.push({ id: parent, level, more: sumOf(rest) });
  };
  add(model.roots, "", 1);
  return rows;
}

/** Nothing to see here or below. But the highest hubs always have a row. */
const isCalm = (node, level) => node.worst === "alive" && (level > 2 || node.children.length === 0);

/** How many of these nodes, and of all below them, are in each state. */
function sumOf(nodes) {
  const counts = {};
  for (const { look, below } of nodes) {
    for (const [each, number] of [[look, 1], ...Object.entries(below)]) counts[each] = (counts[each] ?? 0) + number;
  }
  return sorted(counts);
}

function opensItself(model, node, level) {
  const isCalmBelow = Object.keys(node.below).every((state) => state === "alive");
  return level === 1 || model.nodes.size <= OPEN_MAX || !isCalmBelow || node.isIll;
}

/** The nodes that a search finds, each with the hubs above it. All words must be in the id, tier, region or state. */
export function found(model, text) {
  const words = text.toLowerCase().split(/\s+/).filter(Boolean);
  const rows = [];
  const add = (id, level) => {
    const node = model.nodes.get(id);
    const at = rows.length;
    rows.push({ id, level, isOpen: true });
    for (const child of node.children) if (rows.length < FOUND_MAX) add(child, level + 1);
    const about = `${node.id} ${node.tier === "cluster" ? "leaf cluster" : node.tier} ${node.region} ${node.state}`.toLowerCase();
    const isFound = words.every((word) => about.includes(word));
    if (rows.length === at + 1 && !isFound) rows.pop();
    else rows[at].isOpen = rows.length > at + 1;
  };
  for (const id of model.roots) add(id, 1);
  return rows;
}
