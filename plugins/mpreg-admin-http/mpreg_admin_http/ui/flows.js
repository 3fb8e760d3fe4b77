// Where the requests of each region are served: as a table, and as arrows for the map.

import { byId, el, svg } from "./dom.js";
import { drawTable, number, percent, rate } from "./figures.js";

const ARROWS_MAX = 24;
const LABELS_MAX = 8;
const GAP = 16; // between an arrow and the centre of a place

const sum = (flows) => flows.reduce((all, { requests }) => all + requests, 0);
const kindOf = ({ source, target }) => (!target ? "unserved" : target === source ? "home" : "remote");

export function drawFlows({ flows, window }) {
  const inOrder = flows.toSorted((a, b) => kindOf(a).localeCompare(kindOf(b)) || a.target.localeCompare(b.target));
  const rows = [...new Set(flows.map(({ source }) => source))].sort().map((key) => ({ key, window, parts: inOrder.filter(({ source }) => source === key) }));
  const most = Math.max(...rows.map(({ parts }) => sum(parts)));
  byId("flows").hidden = rows.length === 0;
  const columns = [
    ["From", ({ key }) => key || "unknown region"],
    ["Req/s", ({ parts }) => number(sum(parts) / window), "number"],
    ["Served", shares, "wide"],
  ];
  drawTable("flows-table", columns, rows.map((row) => ({ ...row, most })), 8);
}

function shares({ parts, most }) {
  const bars = parts.map((flow) => {
    const bar = el("i", { class: kindOf(flow) });
    bar.style.width = `${(100 * flow.requests) / most}%`;
    return bar;
  });
  const where = (flow) => ({ home: "locally", remote: `in ${flow.target}`, unserved: "not answered" })[kindOf(flow)];
  const words = parts.map((flow) => el("span", { class: kindOf(flow) }, `${percent(flow.requests, sum(parts))} ${where(flow)} `));
  return [el("div", { class: "shares", "aria-hidden": "true" }, ...bars), el("p", { class: "shares-text" }, ...words)];
}

/** The largest flows between places, and what stays at each. `placeOf(region)` has `x` and `y`, if the region is on the map. */
export function flowMarks({ flows, window }, placeOf) {
  const placed = flows.map((flow) => ({ ...flow, from: placeOf(flow.source), to: placeOf(flow.target) })).filter(({ from, to }) => from && to);
  const most = Math.max(...placed.map(({ requests }) => requests));
  const home = placed.filter((flow) => kindOf(flow) === "home");
  const stays = [...new Set(home.map(({ from }) => from))].slice(0, LABELS_MAX).map((place) => {
    const requests = sum(home.filter(({ from }) => from === place));
    const radius = 12 + 14 * Math.sqrt(Math.min(requests / most, 1));
    const label = svg("text", { class: "flow-label home", x: place.x, y: place.y + 26, dy: "2em" }, `${rate(requests / window)} local`);
    return [svg("circle", { class: "stays", cx: place.x, cy: place.y, r: radius }), label];
  });
  const lost = flows.filter((flow) => kindOf(flow) === "unserved" && placeOf(flow.source));
  const losses = [...new Set(lost.map(({ source }) => placeOf(source)))].slice(0, LABELS_MAX).map((place) => {
    const requests = sum(lost.filter(({ source }) => placeOf(source) === place));
    return svg("text", { class: "flow-label unserved", x: place.x, y: place.y + 26, dy: "3.2em" }, `${rate(requests / window)} not answered`);
  });
  const arrows = placed.filter(({ from, to }) => from !== to).slice(0, ARROWS_MAX);
  const marks = [...stays, ...arrows.map((flow, at) => arrow(flow, rate(flow.requests / window), 1.5 + 5 * Math.sqrt(flow.requests / most), at < LABELS_MAX))];
  return [...marks.map(([shape]) => shape), ...marks.map(([, label]) => label).filter(Boolean), ...losses];
}

/** An arrow bends upwards, away from the labels. One to the east bends more, so the two directions stay apart, and so does a long one. */
function arrow({ from, to, source, target }, text, width, hasLabel) {
  const [dx, dy] = [to.x - from.x, to.y - from.y];
  const bend = (dx || dy) > 0 ? 0.25 + dx / 1000 : Math.min(0, 0.2 + dx / 700);
  const highest = dx > 0 ? 32 : 68; // leaves room for the label, and for the other direction
  const middle = { x: from.x + dx / 2 + dy * bend, y: Math.max(from.y + dy / 2 - dx * bend, 2 * highest - from.y - dy / 2) };
  const angle = (end) => Math.atan2(middle.y - end.y, middle.x - end.x);
  const before = (end, gap) => `${end.x + gap * Math.cos(angle(end))} ${end.y + gap * Math.sin(angle(end))}`;
  const head = 7 + 1.3 * width;
  const line = { d: `M${before(from, GAP)}Q${middle.x} ${middle.y} ${before(to, GAP + head - 1)}`, "stroke-width": width };
  const tip = { points: `0 0 ${head} ${head / 2} ${head} ${-head / 2}`, transform: `translate(${before(to, GAP)}) rotate(${(angle(to) * 180) / Math.PI})` };
  const top = { x: (from.x + 2 * middle.x + to.x) / 4, y: (from.y + 2 * middle.y + to.y) / 4 - 15 };
  return [
    svg("g", { class: "flow" }, svg("title", {}, `${source} to ${target}: ${text}`), svg("path", line), svg("path", { ...line, class: "moving" }), svg("polygon", tip)),
    hasLabel && svg("text", { class: "flow-label remote", ...top }, text),
  ];
}
