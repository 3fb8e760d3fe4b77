// Events as sentences. An event that is not here, such as one of a plugin, is shown with its fields.

const CHANGES = {
  joined: ["joined", "good"],
  recovered: ["is back", "good"],
  refuted: ["is alive after all", "good"],
  suspect: ["does not answer, and is suspect", "warning"],
  failed: ["failed", "critical"],
  left: ["left", ""],
  updated: ["told something new of itself", ""],
};

const SENTENCES = {
  MemberChanged: ({ change, member, by }) => [`${member.id} ${CHANGES[change][0]}${by ? ` (found by ${by})` : ""}`, CHANGES[change][1]],
  NodeStateChanged: ({ state, reason }, node) => [`${node} is ${state}${because(reason)}`],
  ParentChanged: ({ parent, reason }, node) =>
    parent ? [`${node} now has the hub ${parent}${because(reason)}`] : [`${node} has no hub${because(reason)}`, "critical"],
  PoolJoined: ({ via }, node) => [via ? `${node} was let in by ${via}` : `${node} leads the pool`, "good"],
  PoolLeft: ({ reason }, node) => [`${node} left the pool${because(reason)}`],
  JoinRefused: ({ by, reason, hint }, node) => [`${by} refused ${node}${because(reason)}${hint ? `; ${hint}` : ""}`, "warning"],
  SuccessionChanged: ({ leads, reason }, node) => [`${node} ${leads ? "now leads" : "no longer leads"} the pool${because(reason)}`, "warning"],
  LeaderChanged: ({ leader }) => (leader ? [`${leader} leads the decisions`] : ["nobody leads the decisions", "warning"]),
  Decided: ({ key, proposer, status }) => [`the proposal ${key.slice(key.indexOf("/") + 1)} of ${proposer}: ${status}`, status === "committed" ? "good" : "warning"],
  RouteChanged: ({ target, next_hop: hop }) => (hop ? [`the way to ${target} goes by ${hop}`] : [`there is no way to ${target}`, "warning"]),
  StateChanged: ({ key, deleted }) => [`the key ${key} was ${deleted ? "deleted" : "written"}`],
  Published: ({ topic, origin }) => [`a message of ${origin} to ${topic}`],
  ClusterChanged: ({ cluster, change, status, reason }) => [
    `the cluster ${cluster} was ${change}${status ? `: ${status}` : ""}${because(reason)}`,
    change === "expired" || status === "unhealthy" ? "warning" : "",
  ],
  ClusterTakenOver: ({ cluster, hub }, node) => [`${node} took over the cluster ${cluster} from ${hub}`, "warning"],
  BreakerChanged: ({ service, backend, state, reason }) => [
    `the circuit breaker of ${backend} for ${service} is ${state.replace("_", "-")}${state === "open" ? because(reason) : ""}`,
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

/** `{text, kind}`; the kind is `good`, `warning`, `critical` or empty. */
export function sentence(event, node) {
  const told = SENTENCES[event.type]?.(event, node);
  if (told) return { text: told[0], kind: told[1] ?? "" };
  const fields = Object.entries(event).filter(([name, value]) => name !== "type" && value !== null && value !== "");
  const shown = fields.map(([name, value]) => `${name}=${value?.id ?? (typeof value === "object" ? JSON.stringify(value) : value)}`);
  return { text: `${event.type} ${shown.join(" ")}`, kind: /Failed|Refused|Conflict|Contested|Doubted/.test(event.type) ? "warning" : "" };
}
