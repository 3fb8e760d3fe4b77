// Events as sentences. An event that is not here, such as one of a plugin, is shown with its fields.

const CHANGES = {
  joined: ["joined", "good"],
  recovered: ["recovered", "good"],
  refuted: ["is no longer suspect", "good"],
  suspect: ["is suspect", "warning"],
  failed: ["failed", "critical"],
  left: ["left", ""],
  updated: ["updated its record", ""],
};

const SENTENCES = {
  MemberChanged: ({ change, member, by }) => [`${member.id} ${CHANGES[change][0]}${by ? ` (detected by ${by})` : ""}`, CHANGES[change][1]],
  NodeStateChanged: ({ state, reason }, node) => [`${node} is ${state}${because(reason)}`],
  ParentChanged: ({ parent, reason }, node) =>
    parent ? [`${node} attached to ${parent}${reason === "joined" ? "" : because(reason)}`] : [`${node} has no parent hub${because(reason)}`, "critical"],
  PoolJoined: ({ via }, node) => [via ? `${node} joined through ${via}` : `${node} leads the pool`, "good"],
  PoolLeft: ({ reason }, node) => [`${node} left the pool${because(reason)}`],
  JoinRefused: ({ by, reason, hint }, node) => [`${node} could not join ${by}${because(reason)}${hint ? `; ${hint}` : ""}`, "warning"],
  SuccessionChanged: ({ leads, reason }, node) => [`${node} ${leads ? "now leads" : "no longer leads"} the pool${because(reason)}`, "warning"],
  LeaderChanged: ({ leader }) => (leader ? [`${leader} is the consensus leader`] : ["no consensus leader", "warning"]),
  Decided: ({ key, proposer, status }) => [`proposal for ${key.slice(key.indexOf("/") + 1)} by ${proposer}: ${status}`, status === "committed" ? "good" : "warning"],
  RouteChanged: ({ target, next_hop: hop }) => (hop ? [`route to ${target}: via ${hop}`] : [`no route to ${target}`, "warning"]),
  StateChanged: ({ key, deleted }) => [`key ${key} was ${deleted ? "deleted" : "written"}`],
  Published: ({ topic, origin }) => [`${origin} published to ${topic}`],
  ClusterChanged: ({ cluster, change, status, reason }) => [
    `instance ${cluster} was ${change}${status ? `: ${status}` : ""}${because(reason)}`,
    change === "expired" || status === "unhealthy" ? "warning" : "",
  ],
  ClusterTakenOver: ({ cluster, hub }, node) => [`${node} took over instance ${cluster} from ${hub}`, "warning"],
  BreakerChanged: ({ service, backend, state, reason }) => [
    `circuit breaker of ${backend} for ${service} is ${state.replace("_", "-")}${state === "open" ? because(reason) : ""}`,
    { open: "warning", closed: "good" }[state],
  ],
  FrameDropped: ({ count, plane, source, reason, detail }, node) => [
    `${node} dropped ${count} ${count === 1 ? "frame" : "frames"} from ${source} on the ${plane} port: ${reason}${because(detail)}`,
    reason === "unknown_channel" ? "" : "warning",
  ],
  StrategyFailed: ({ family, strategy, error }, node) => [`${strategy} (${family}) failed at ${node}: ${error}`, "critical"],
  StorageFailed: ({ error }, node) => [`${node} cannot write to its disk: ${error}`, "critical"],
};

const because = (reason) => (reason ? `: ${reason}` : "");

/** A hub of another release may send an event in another shape. */
function known(event, node) {
  try {
    return SENTENCES[event.type](event, node);
  } catch {
    return null;
  }
}

/** `{text, kind}`; the kind is `good`, `warning`, `critical` or empty. */
export function sentence(event, node) {
  const told = known(event, node);
  if (told) return { text: told[0], kind: told[1] ?? "" };
  const fields = Object.entries(event).filter(([name, value]) => name !== "type" && value !== null && value !== "");
  const shown = fields.map(([name, value]) => `${name}=${value?.id ?? (typeof value === "object" ? JSON.stringify(value) : value)}`);
  return { text: `${event.type} ${shown.join(" ")}`, kind: /Failed|Refused|Conflict|Contested|Doubted/.test(event.type) ? "warning" : "" };
}
