// The federation as a tree of nodes, from the answers of a source. Pure: no page, no clock, no network.

export const TIERS = ["global", "regional", "local", "cluster"];

/** The states of a node, worst first, with the sign and the words for them. A node only looks `ill`. */
export const STATES = {
  failed: { sign: "✕", word: "failed" },
  unknown: { sign: "?", word: "unknown" },
  ill: { sign: "▲", word: "with a critical problem" },
  suspect: { sign: "!", word: "suspect" },
  draining: { sign: "‖", word: "draining" },
  alive: { sign: "●", word: "alive" },
};
const ORDER = Object.keys(STATES);

/** If what is shown of a pool is older, its hub does not answer, and nobody knows how its members are. */
const OLD_S = 10;

/**
 * What the page draws. `nodes` has every node by its id, with `state`, `look`, `children` (ids, worst first), `below`
 * (how many nodes below it have each look) and `worst` (the worst look of it and of those). `roots` are those without a
 * parent. `now` is the node's clock. A node `isIll` if it has a critical finding, but has not failed. Its `look` is its
 * state, but an ill node does not look alive.
 */
export function modelOf({ status, federation, doctor, topology, members }) {
  const me = status.node.id;
  const now = Math.max(0, ...federation.pools.filter((pool) => pool.seen_by === me).map((pool) => pool.at));
  const nodes = new Map();
  const isOld = (pool) => now - pool.at > OLD_S;
  const left = new Map(); // when nodes left pools of which somebody tells
  for (const pool of federation.pools.filter((each) => !isOld(each)))
    for (const member of pool.members.filter((each) => each.status === "left"))
      left.set(member.id, Math.max(member.since, left.get(member.id) ?? 0));
  for (const pool of federation.pools) {
    for (const member of pool.members) {
      if (isOld(pool) && left.get(member.id) >= pool.at) continue; // it left for good; else it had moved
      const word = { ...member, state: stateOf(member, isOld(pool)), pool: pool.id, at: pool.at };
      word.isOwn = member.id === pool.seen_by;
      word.seenBy = pool.seen_by;
      if (word.state === "unknown") word.since = pool.at;
      const held = nodes.get(member.id);
      if (member.status !== "left" && (!held || isBetter(word, held))) nodes.set(member.id, word);
    }
  }
  const unlisted = federation.pools.reduce((sum, pool) => sum + (pool.unlisted ?? 0), 0);
  // Of some hubs, only the place is known. If pools are not listed whole, these hubs may be counted already.
  for (const { id, tier, region, parent, coordinates, is_member: isMember } of unlisted ? [] : (topology.nodes ?? []))
    if (isMember === false && !nodes.has(id) && !left.has(id))
      nodes.set(id, { id, tier, region, parent, coordinates, state: "unknown" });
  for (const { severity, where } of doctor.findings.filter((finding) => !isOfService(finding))) {
    const node = nodes.get(where);
    if (severity === "critical" && node && node.state !== "failed") node.isIll = true;
  }
  for (const node of nodes.values()) node.look = node.isIll && node.state === "alive" ? "ill" : node.state;
  const roots = link(nodes);
  return {
    me,
    now,
    nodes,
    roots,
    federation: status.node.federation,
    findings: doctor.findings,
    hidesFindings: Boolean(doctor.isHidden),
    causes: doctor.findings.filter((finding) => !finding.cause),
    unlisted,
    rtts: new Map(topology.edges.map((edge) => [edge.to, edge.rtt_ms])),
    details: new Map(members.members.map((member) => [member.id, member])),
    clusters: topology.clusters,
  };
}

function stateOf(member, isOld) {
  if (isOld) return "unknown";
  return member.status === "alive" && member.draining ? "draining" : member.status;
}

/** Two pools know a hub, and a node that has moved. What a node says of itself counts least, then the best counts. */
function isBetter(word, held) {
  if (held.state === "unknown" || word.state === "unknown") return held.state === "unknown" && word.state !== "unknown";
  if (word.isOwn !== held.isOwn) return held.isOwn;
  return ORDER.indexOf(word.state) > ORDER.indexOf(held.state);
}

/** Hang each node below its parent, and sum up from below. Gives the roots. */
function link(nodes) {
  for (const node of nodes.values()) Object.assign(node, { children: [], below: {}, size: 0, worst: node.look });
  const roots = [];
  for (const node of nodes.values()) {
    const parent = node.parent === node.id ? undefined : nodes.get(node.parent);
    (parent ? parent.children : roots).push(node.id);
  }
  const summed = new Set();
  for (const id of roots) sum(id, nodes, summed);
  for (const id of nodes.keys()) {
    if (summed.has(id)) continue; // parents in a circle: while a hub moves, for a moment
    roots.push(id);
    sum(id, nodes, summed);
  }
  return roots.sort(worstFirst(nodes));
}

function sum(id, nodes, summed) {
  const node = nodes.get(id);
  summed.add(id);
  node.children = node.children.filter((child) => !summed.has(child));
  for (const child of node.children.map((each) => nodes.get(each))) {
    sum(child.id, nodes, summed);
    node.size += child.size + 1;
    for (const state of ORDER) {
      const more = (child.below[state] ?? 0) + (child.look === state ? 1 : 0);
      if (more) node.below[state] = (node.below[state] ?? 0) + more;
    }
    if (ORDER.indexOf(child.worst) < ORDER.indexOf(node.worst)) node.worst = child.worst;
  }
  node.children.sort(worstFirst(nodes));
}

const worstFirst = (nodes) => (one, other) => {
  const [a, b] = [nodes.get(one), nodes.get(other)];
  return ORDER.indexOf(a.worst) - ORDER.indexOf(b.worst) || inOrder(a, b);
};

/** Sort nodes by their own look, worst first, then the highest tier first. */
export const inOrder = (a, b) =>
  ORDER.indexOf(a.look) - ORDER.indexOf(b.look) ||
  TIERS.indexOf(a.tier) - TIERS.indexOf(b.tier) ||
  (a.id < b.id ? -1 : 1);

/** How many of these nodes have each `state` or `look`, worst first: `[["failed", 2], ["alive", 40]]`. */
export function tally(nodes, by) {
  const found = {};
  for (const node of nodes) found[node[by]] = (found[node[by]] ?? 0) + 1;
  return sorted(found);
}

export const sorted = (counts) => ORDER.filter((state) => counts[state]).map((state) => [state, counts[state]]);

/** True if the `where` of a finding is a service. A node may have the same name. */
export const isOfService = ({ kind }) => ["no_healthy_instance", "served_from_far_away", "service_degraded", "service_failing", "service_overloaded", "breaker_open"].includes(kind);

/** The name that a node gives to the sum of all that it does not list. */
export const SUMMED_UP = "mpreg.other";
