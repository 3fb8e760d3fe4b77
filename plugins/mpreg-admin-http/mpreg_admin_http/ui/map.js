// The world map: where the nodes are, how they are, and where requests flow. Without requests, it shows the round trips.
// If requests flow through a region without coordinates, the regions stand in a ring instead.
// Nodes that are near each other on the map are one place. The tree shows the same in words.

import { byId, count, svg } from "./dom.js";
import { flowMarks } from "./flows.js";
import { inOrder, tally, TIERS } from "./model.js";
import { roundTrip } from "./round_trips.js";
import { inWords } from "./tree.js";

const { d3, topojson } = globalThis; // the vendored scripts of the page
const WIDTH = 640;
const HEIGHT = 320;
const APART = 24; // nodes that are nearer to each other on the picture are one place
const ZOOM_MAX = 7; // the coasts are too coarse for more
const LABELS_MAX = 24;

/** The colour of a link, by the round trip in ms. */
const SPEEDS = [[20, "fast"], [80, "medium"], [200, "slow"], [Infinity, "slowest"]];

export class WorldMap {
  #choose;
  #land = null;
  #shown = "";
  #model;
  #traffic = { flows: [] };

  constructor(choose) {
    this.#choose = choose;
    this.#load();
  }

  async #load() {
    const world = await land();
    if (!world) return; // the node is gone: the page says so, and a map without land is a map, too
    this.#land = topojson.feature(world, world.objects.land);
    this.#shown = "";
    if (this.#model) this.draw(this.#model);
  }

  /** Show the flows of a response of `/api/federation/traffic`. */
  drawFlows({ flows, window }) {
    this.#traffic = { flows, window };
    this.draw(this.#model);
  }

  draw(model) {
    this.#model = model;
    const placed = [...model.nodes.values()].map((node) => ({ node, at: placeOf(node, model) })).filter(({ at }) => at);
    const isRing = needsRing(model, placed, this.#traffic.flows);
    byId("map").hidden = !isRing && placed.length === 0;
    const projection = projectionFor(placed.map(({ at }) => at));
    const { places, of } = isRing ? group(inRing(model), (at) => at) : group(placed, projection);
    const hasFlows = this.#traffic.flows.length > 0;
    const links = hasFlows ? [] : linksOf(model, of);
    byId("map-flows").hidden = !hasFlows;
    byId("map-trips").hidden = !links.length;
    if (isRing) for (const place of places) if (place.nodes.length === 1) place.name = place.hub.region;
    const shown = JSON.stringify([places.map(({ x, y, hub, counts, name }) => [x, y, hub.look, counts, name]), links, this.#traffic]);
    if (shown === this.#shown) return;
    this.#shown = shown;
    const regions = placesOfRegions(places);
    const path = d3.geoPath(projection);
    const hadFocus = document.activeElement?.dataset.place;
    const missing = model.nodes.size - placed.length;
    const advice = isRing ? " Set node.coordinates in each region to get a world map." : "";
    byId("map-note").textContent = missing ? `${count(missing, "node")} without coordinates.${advice}` : "";
    byId("map-picture").replaceChildren(
      svg("path", { class: "land", d: (!isRing && this.#land && path(this.#land)) || "" }),
      ...links.map((link) => drawLink(link, path)),
      ...flowMarks(this.#traffic, (region) => regions.get(region)),
      ...places.map((place) => this.#drawPlace(place, places.length <= LABELS_MAX)),
    );
    separateLabels();
    if (hadFocus) byId("map-picture").querySelector(`[data-place="${CSS.escape(hadFocus)}"]`)?.focus();
  }

  #drawPlace({ x, y, key, hub, nodes, counts, name }, hasLabel) {
    const radius = Math.min(5 + Math.sqrt(nodes.length), 12);
    const about = `${name}: ${count(nodes.length, "node")}, ${inWords(counts)}`;
    const inState = (...states) => nodes.filter(({ look }) => states.includes(look)).length;
    const troubled = nodes.length - inState("alive", "draining");
    const trouble = inState("failed", "unknown") === nodes.length ? ": unreachable" : troubled ? `: ${troubled} unhealthy` : "";
    const button = { role: "button", tabindex: 0, "data-place": key, "aria-label": about };
    const place = svg(
      "g",
      { class: "place", transform: `translate(${x} ${y})` },
      svg("title", {}, about),
      svg("g", button, svg("circle", { class: `rim ${hub.look}`, r: radius + 1.5 }), ...slices(counts, nodes.length, radius)),
      hasLabel || trouble ? svg("text", { class: trouble && "ill", y: this.#traffic.flows.length ? 26 : radius + 5, dy: ".8em", "aria-hidden": "true" }, name + trouble) : null,
    );
    const open = () => this.#choose(nodes[0].id);
    place.addEventListener("click", open);
    place.addEventListener("keydown", (event) => event.key === "Enter" && open());
    return place;
  }
}

/** A name that covers another moves above its place. A label that still covers one is left out: the tables have it. */
function separateLabels() {
  const labels = (selector) => [...byId("map-picture").querySelectorAll(selector)];
  const box = (label) => label.getBoundingClientRect();
  const overlap = (a, b) => a.left < b.right && b.left < a.right && Math.abs(a.top - b.top) < 0.8 * a.height;
  const taken = [];
  const isCovering = (label) => taken.some((other) => overlap(box(label), other));
  const names = labels(".place text").sort((a, b) => b.matches(".ill") - a.matches(".ill") || box(b).top - box(a).top);
  for (const label of [...names, ...labels(".unserved"), ...labels(".remote"), ...labels(".home")]) {
    if (names.includes(label) && isCovering(label)) label.setAttribute("y", -32);
    if (isCovering(label)) label.remove();
    else taken.push(box(label));
  }
}

/** The coasts: a report has them in its page. */
async function land() {
  const kept = byId("land");
  if (kept) return JSON.parse(kept.textContent);
  const answer = await fetch("ui/vendor/world-atlas-2.0.2/land-110m.json").catch(() => null);
  return answer?.ok ? answer.json() : null;
}

/** A pie: how many of the nodes are in each state. Each slice is a dash on the rim of a circle that fills the pie. */
function slices(counts, all, radius) {
  let begin = 0;
  return counts.map(([state, number]) => {
    const share = (100 * number) / all;
    const seen = state === "alive" ? 100 - begin : Math.max(share, 12); // one failed node of a hundred must be seen
    const dashes = { pathLength: 100, "stroke-dasharray": `${seen} 100`, "stroke-dashoffset": -begin };
    begin += seen;
    return svg("circle", { class: state, r: radius / 2, "stroke-width": radius, ...dashes });
  });
}

/** `[longitude, latitude]`, or null. A leaf without coordinates is where its hub is. */
function placeOf(node, model) {
  const at = node.coordinates ?? (node.tier === "cluster" ? model.nodes.get(node.parent)?.coordinates : null);
  return at ? [at.longitude, at.latitude] : null;
}

const regionsOf = (nodes) => [...new Set([...nodes].map(({ region }) => region))].sort();

function needsRing(model, placed, flows) {
  const [all, located] = [regionsOf(model.nodes.values()), regionsOf(placed.map(({ node }) => node))];
  const isMissing = (region) => region && all.includes(region) && !located.includes(region);
  return all.length > 1 && flows.some(({ source, target }) => isMissing(source) || isMissing(target));
}

/** Each node with the point of its region in the picture. */
function inRing(model) {
  const regions = regionsOf(model.nodes.values());
  return [...model.nodes.values()].map((node) => {
    const angle = (2 * Math.PI * regions.indexOf(node.region)) / regions.length;
    return { node, at: [WIDTH * (0.5 - 0.36 * Math.cos(angle)), HEIGHT * (0.46 - 0.3 * Math.sin(angle))] };
  });
}

/** The part of the world where the nodes are. */
function projectionFor(points) {
  const world = d3.geoNaturalEarth1().fitExtent([[4, 4], [WIDTH - 4, HEIGHT + 30]], { type: "Sphere" });
  const near = d3.geoNaturalEarth1().fitExtent([[85, 100], [WIDTH - 85, HEIGHT - 75]], { type: "MultiPoint", coordinates: points });
  if (!(near.scale() > world.scale())) return world;
  const middle = Number.isFinite(near.scale()) ? near.invert([WIDTH / 2, HEIGHT / 2]) : points[0]; // all at one place
  near.scale(Math.min(near.scale(), world.scale() * ZOOM_MAX)).translate([0, 0]);
  const [x, y] = near(middle);
  return near.translate([WIDTH / 2 - x, HEIGHT / 2 - y]).clipExtent([[-WIDTH, -HEIGHT], [2 * WIDTH, 2 * HEIGHT]]); // its panel may be larger
}

/**
 * The places, and `of`: node id -> its place. `hub` is the highest node of a place, and colours its rim. The first one
 * in `nodes` is the worst.
 */
function group(placed, projection) {
  const places = [];
  const of = new Map();
  const highestFirst = (a, b) => TIERS.indexOf(a.node.tier) - TIERS.indexOf(b.node.tier) || (a.node.id < b.node.id ? -1 : 1);
  for (const { node, at } of placed.toSorted(highestFirst)) {
    const [x, y] = projection(at).map(Math.round);
    let place = places.find((each) => Math.hypot(each.x - x, each.y - y) < APART);
    if (!place) places.push((place = { key: node.id, hub: node, x, y, at, nodes: [] }));
    place.nodes.push(node);
    of.set(node.id, place);
  }
  for (const place of places) {
    const regions = [...new Set(place.nodes.map((node) => node.region))];
    const others = regions.length > 1 ? ` and ${regions.length - 1} more` : "";
    place.name = place.nodes.length === 1 ? place.nodes[0].id : regions[0] + others;
    place.nodes.sort(inOrder);
    place.counts = tally(place.nodes, "look");
  }
  // A region may have several places, and a hub may have its name.
  const alike = places.filter((place) => place.nodes.length > 1 && places.some((it) => it !== place && it.name === place.name));
  for (const place of alike) place.name = `${place.hub.id} +${place.nodes.length - 1}`;
  return { places: places.toReversed(), of }; // the highest hubs are drawn last, above the others
}

/** Region -> the place that has most of its nodes. */
function placesOfRegions(places) {
  const parts = places.flatMap((place) => d3.rollups(place.nodes, (all) => all.length, (node) => node.region).map(([region, size]) => ({ region, size, place })));
  return new Map(parts.sort((a, b) => a.size - b.size).map(({ region, place }) => [region, place]));
}

/** One link for each two places with a hub and a node below it. The slowest round trip counts. */
function linksOf(model, of) {
  const links = new Map();
  for (const node of model.nodes.values()) {
    const [from, to] = [of.get(node.id), of.get(node.parent)];
    if (!from || !to || from === to) continue;
    const key = [from.key, to.key].sort().join();
    const ms = node.state === "failed" ? null : roundTrip(model, node.id, node.parent);
    const held = links.get(key);
    if (!held || (ms ?? -1) > (held.ms ?? -1)) {
      links.set(key, { from: from.at, to: to.at, ms: ms === null ? null : Math.round(ms), name: `${node.parent} – ${node.id}` });
    }
  }
  return [...links.values()];
}

function drawLink({ from, to, ms, name }, path) {
  const speed = ms === null ? "unmeasured" : SPEEDS.find(([most]) => ms <= most)[1];
  const about = `${name}: ${ms === null ? "round-trip time not measured" : `${ms} ms`}`;
  const line = path({ type: "LineString", coordinates: [from, to] }) ?? "";
  return svg("path", { class: `link-line ${speed}`, d: line }, svg("title", {}, about));
}
