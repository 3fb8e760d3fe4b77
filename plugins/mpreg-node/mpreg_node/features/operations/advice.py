"""Impact and remedy for each kind of finding."""

from collections.abc import Iterator, Mapping, Sequence
from types import MappingProxyType
from typing import Any

from msgspec.structs import replace

from mpreg_core import Check, FindingView, HealthReport, NodeId, PoolId
from mpreg_core.units import MS_PER_S
from mpreg_node.features.operations.causes import LINK_KINDS, Diagnosis
from mpreg_node.features.operations.findings import (
    AWAITED,
    FORGETFUL,
    FULL,
    MOVED,
    SHUT_DOWN,
    SILENT,
    WHAT_CHARACTERS_MAX,
    Finding,
    shortened,
)
from mpreg_node.features.probes.health import ONE_STRATEGY, STOPPED, lacking

ADVICE: dict[str, tuple[str, str]] = {
    "partition": (
        "The other side may still be working. Each side serves its own instances, and a pool commits only on a side "
        "that has its quorum.",
        "Run `mpreg doctor` on the other side. If it responds, repair the network between the two: they rejoin "
        "automatically. If its machines are down, start them. Do not run `mpreg recover` while they may be running.",
    ),
    "link_down": (
        "Traffic between the two takes a detour, or fails if there is none.",
        "Check the routes, tunnels and firewalls between them. All ports are silent, and no node needs a restart.",
    ),
    "one_way_link": (
        "No connection between the two works. Their traffic takes a detour, or fails if there is none.",
        "Check the sender's route and outbound rules, and the receiver's inbound rules. No node needs a restart.",
    ),
    "packet_loss": (
        "Requests and commits on this link are slow or time out, and live nodes may be suspected.",
        "Look for a saturated link or a faulty interface between them, for example with `mtr`.",
    ),
    "mtu_black_hole": (
        "A connection on this link stalls at its first large message.",
        "Allow the ICMP messages of path MTU discovery, clamp the TCP MSS on the tunnel, or lower the MTU of the "
        "hosts. `tracepath HOST` shows the path's MTU.",
    ),
    "dead_hub": (
        "Its child nodes fail over to other hubs. Those that do not are listed here, too.",
        "If it is down or frozen, restart it. If the machine is lost, start a new one with the same id, or run `mpreg "
        "force-leave ID`. If it runs, see `mpreg health` there, and check its `network.advertise_host` and the "
        "firewalls.",
    ),
    "balancer_failed": (
        "Requests are served, but this node chooses their instances with the default balancer.",
        "Fix the plugin, test it with `mpreg plugins check`, and restart the node. Or select another balancer or other "
        "options. `mpreg strategy list` at the node shows the services.",
    ),
    "balancer_missing": (
        "Requests are served, but this node chooses their instances with the balancer of its tier.",
        "Install the same version of the plugin on all nodes and restart them, or select another balancer.",
    ),
    "lost_nodes": (
        "They may be dead, or cut off with their hub. Services that only they served are unavailable.",
        "Check that their machines are up. Restart the hub, or let them join another one.",
    ),
    "lost_clusters": (
        "These applications cannot be discovered.",
        "Restart the hub: it restores them if it has a `node.data_dir`. Otherwise, register them again. A hub on "
        "another machine does not take over an application that has a loopback address.",
    ),
    "no_healthy_instance": (
        "Requests to the service fail, unless its policy is to fail open.",
        "Fix or start an instance: `mpreg services` shows each with its health check. If one is permanently gone, "
        "`mpreg clusters deregister ID` clears this finding. If the node that lost it has failed, restart that node.",
    ),
    "served_from_far_away": (
        "Requests from these regions go to another region, and take longer.",
        "Fix or start an instance there: `mpreg services` shows each with its health check. If one is permanently "
        "gone, `mpreg clusters deregister ID` clears this finding.",
    ),
    "service_degraded": (
        "The service is available, but with less capacity.",
        "See which instances are not healthy, and why: `mpreg services NAME`.",
    ),
    "service_failing": (
        "Most requests fail or time out. No instance is ejected, because none is known to do better.",
        "Read the logs of the instances, which `mpreg services NAME` lists. Look for a cause that they share: a "
        "database, a new release, or a caller that sends bad payloads.",
    ),
    "service_overloaded": (
        "Its instances are at their limits. The surplus takes longer in another region, or fails with `overloaded`.",
        "Add instances near the callers, or send less. `mpreg services NAME` shows the limits and queues. If the "
        "instances have capacity to spare, raise their `concurrency`. If they have become slower, read their logs.",
    ),
    "breaker_open": (
        "That node sends the requests to other instances, if there are any.",
        "Read the log of the instance, and test the network path to it. The breaker closes after a successful probe.",
    ),
    "outdated_directory": (
        "These members may send requests to instances that are gone, and may not find new ones.",
        "Test the gossip port between them: `mpreg network-test`. If `mpreg_items_rejected_total` grows there, the "
        "directory is too large: move services to another hub.",
    ),
    "service_record_cut": (
        "Its services are discoverable, but each counts as one healthy instance, and its clients cannot be addressed "
        "by name.",
        "Connect some of the clients to a hub, or to another node. The finding clears five minutes after the last "
        "truncation.",
    ),
    "dead_node": (
        "Requests go to other instances. Services that only this node served are unavailable.",
        "Restart it, or remove it: `mpreg force-leave ID`. If it runs, check its `network.advertise_host` and the "
        "firewalls: `mpreg network-test`.",
    ),
    "no_quorum": (
        "The pool has no quorum: linearizable writes, locks and leader elections block or fail.",
        "Restart the other voters, each with its old `node.data_dir`. If all hubs were shut down, the last one is "
        "needed. If it or its disk is lost, run `mpreg recover` at the hub that stopped before it.",
    ),
    "undecided": (
        "Linearizable writes, locks and leader elections block or fail there. If it is critical, most members are "
        "affected.",
        "If the pool uses etcd, fix etcd or the network path to it. Otherwise, see `mpreg network-test`. If all "
        "voters restarted without a disk, stop them all, and start them together.",
    ),
    "quorum_at_risk": (
        "If one more voter is lost, the pool loses its quorum.",
        "Restart the other voters, each with its old `node.data_dir`. If one is lost, start a new hub with its id.",
    ),
    "dead_letters": (
        "These jobs were not done. They are deleted after the `max_age` of queues.",
        "`mpreg queues show NAME.dead` has the reasons. Fix the cause and run `mpreg queues requeue NAME`, or delete "
        "them with `mpreg queues purge NAME.dead`.",
    ),
    "binding_stalled": (
        "The messages are kept. If more come, publishing to their topics fails.",
        "If the queue is full, start its workers, or run `mpreg queues unbind NAME PATTERN --scope SCOPE` at a hub of "
        "its pool, which discards these messages. Else bring back the hubs of that pool.",
    ),
    "queue_without_worker": (
        "These jobs wait, and become dead letters after the `max_age` of queues. A full queue refuses new jobs.",
        "Start a worker. If one runs, compare its queue's name and scope with `mpreg queues`, and read its log.",
    ),
    "queue_groups_truncated": (
        "Messages that pass an older node do not reach the queue groups that it does not know.",
        "Update the older nodes of that pool. Until then, use fewer subscriptions with a queue: wildcards help.",
    ),
    "mixed_versions": (
        "None, while a rolling update is in progress.",
        "Finish the update. `mpreg members` shows the version of each node.",
    ),
    "different_roles": (
        "What a program may do depends on the node that it connects to, and may change at a failover.",
        "Give these nodes the same `security.authorization`, and run `mpreg reload` at each. Upgrade a node of an "
        "earlier release: it refuses roles with grants.",
    ),
    "unenforced_roles": (
        "A caller with one of these roles may do all that an operator may. Its refusals are only logged and counted.",
        "Add the grants that the logs name. Then remove `enforce: false`, and run `mpreg reload` at each node.",
    ),
    "broken_strategy": (
        "That strategy no longer runs on the node in that pool.",
        "Read the error in the log of the node, and restart the node. If it stops again, give the pool another "
        "strategy: `mpreg strategy swap`.",
    ),
    "mixed_strategies": (
        "These members drop each other's messages of this strategy. Updates, commits or node failures may be missed.",
        "Give all members the same strategy: `mpreg strategy swap` does it for the whole pool. Then correct their "
        "configurations.",
    ),
    "closed_port": (
        "All traffic on this port is delayed or lost: gossip, consensus or requests.",
        "Open the port in the firewall. If it is open, the network may drop large packets (MTU): run `mpreg "
        "network-test --target HOST:PORT` on one node, with the gossip port of the other.",
    ),
    "udp_blocked": (
        "Nothing is lost, because the nodes fall back to TCP. That takes a connection to each port of each member.",
        "Allow UDP in both directions on the gossip, membership and consensus ports, or find out why datagrams are "
        "lost. `mpreg network-test` shows whether it worked. The nodes return to UDP automatically.",
    ),
    "unresponsive_node": (
        "Requests and commits that need this node are delayed, or time out.",
        "Check whether it is paused or overloaded, and run `mpreg network-test`. If one node reports this of all "
        "others, the cause is at that node.",
    ),
    "different_keys": (
        "A node or a client there cannot join: one of the two refuses the key or the certificate of the other.",
        "Compare `mpreg keys list` on both: nodes need the same key. One CA must sign all certificates.",
    ),
    "wrong_clock": (
        "Tokens and certificates may be refused there. If it reaches no other node, its writes may be ordered wrongly.",
        "Synchronize the clock with NTP: `timedatectl` shows the status.",
    ),
    "late_work": (
        "Requests and responses are delayed there, and others may declare the node failed.",
        "If other processes use the CPU, move them away. If not, a plugin or a handler blocks the event loop.",
    ),
    "over_limit": (
        "The hub is over its configured capacity, and has less headroom if another hub fails.",
        "Restart the nodes' parent hub: they fail back, unless `node.goes_home` is off. If it is permanently gone, "
        "give them another `node.parent_hub`, or raise the limit.",
    ),
    "limit_exceeded": (
        "The named data is dropped or delayed at this node. The finding clears five minutes after the last drop.",
        "Remove the cause: a slow listener or peer, a missing hub or worker, too many subscriptions, too many or too "
        "large keys, a wrong clock. The metric `mpreg_limit_exceeded_total` shows whether it continues.",
    ),
    "unlisted_nodes": (
        "Requests addressed to one of these nodes fail if they come from outside this hub. Its services are still "
        "discoverable.",
        "Move some nodes or local hubs to another hub, or address them by service instead of by id.",
    ),
    "no_failover_room": (
        "None yet. If this hub fails, some of its nodes may find no other hub.",
        "Raise the limit of the other hubs, add a hub, or add a standby for this hub: `node.stands_by_for`.",
    ),
    "draining": (
        "New requests go to other nodes, and the nodes below it join other hubs.",
        "Stop it, or undo the drain: `mpreg resume`.",
    ),
    "gossip_protocol": (
        "Gossip reaches this node late, or not at all.",
        "See `mpreg health` and the log of this node.",
    ),
    "membership_protocol": (
        "This node may be partitioned from the others.",
        "See `mpreg members` there, and run `mpreg network-test`.",
    ),
    "consensus_manager": (
        "Linearizable writes, locks and leader elections block or fail in this pool.",
        "See `mpreg health` there, and restore the voters or the engine that it reports as unreachable.",
    ),
    "transport": (
        "Messages to other nodes are late or lost.",
        "See `mpreg health` there, and run `mpreg network-test`.",
    ),
    "storage": (
        "A full store refuses new keys or jobs. Writes made while the disk is full are lost if the node restarts.",
        "Free space in the named store, or on the disk of `node.data_dir`: the node then recovers. After any other "
        "error of the disk, fix its cause and restart the node. If its files are gone, try `mpreg backup` first. "
        "If the disk is only slow, move its other load away, or move `node.data_dir` to a faster one.",
    ),
    "journals": (
        "The node gets the records back from its pools. Eventual writes and messages that only it had are lost.",
        "Find out why `node.data_dir` lost data: a replaced host, a failing disk, a restored copy, a volume that is "
        "not kept. The finding clears after a minute, once the node has caught up. If its pool has no quorum, restart "
        "the voters that are down. Run `mpreg recover` only if that does not help.",
    ),
    "certificates": (
        "Other nodes and clients refuse the node as soon as its certificate has expired.",
        "Write a new certificate over the old file: the node reloads it without a restart.",
    ),
    "tokens": (
        "A revoked token may still be accepted, or a new key of the issuer is not known.",
        "Correct the file that the finding names. The node reloads it within a second.",
    ),
    **dict.fromkeys(
        ("dns", "consul"),
        (
            "Clients of this listener get no answers, or answers that lack instances.",
            "If it cannot listen, free its port or set another; the node retries. If its catalog is stale or "
            "incomplete, restore the hubs that it names. Until then, point its clients at another node.",
        ),
    ),
    **dict.fromkeys(
        ("gateway", "admin-http"),
        (
            "Clients cannot connect to this port of the node.",
            "If it cannot listen, free its port or set another; the node retries. Its log has the cause.",
        ),
    ),
    "configuration": (
        "The node keeps its old configuration, and would fail to restart with the new one.",
        "Correct its file. `mpreg validate` shows the errors, and `mpreg reload` applies it.",
    ),
    "hub": (
        "The node, and its subtree, may be partitioned from nodes that are not in its pools.",
        "See `mpreg status` there. It shows which hubs were tried, and their responses.",
    ),
}
"""Kind of a finding -> its impact and its remedy."""

VOTERS = {
    SILENT: "Restart the unreachable voters, each with its old `node.data_dir`. If they run, fix the network path to "
    "them.",
    SHUT_DOWN: "A hub that was shut down still counts as a voter. Start it again before you stop another. If "
    "it will not return, run `mpreg force-leave ID`.",
    MOVED: "Voters that failed over to another hub vote again after failback. If they stay there, run `mpreg recover` "
    "for this pool, with `--pool`, at a voter that can still vote.",
    AWAITED: "Start the other global hubs, with the same `federation.seeds`. If they run, `mpreg health` there shows "
    "why they do not join. If there are no more, lower `federation.bootstrap_expect`.",
    FULL: "Free space on the full disk. After any other error of the disk, run `mpreg backup` at that node, "
    "and restart it.",
    FORGETFUL: "Voters that lost their state get it from the others. If the pool has no quorum for over ten seconds, "
    "and no other voter can be brought back, run `mpreg recover` at a voter that kept its state.",
}
"""Remedy for voters that do not vote, by reason."""

BOOTSTRAP_KEY = "federation.bootstrap_expect"
"""Ends the reason of a pool that waits for its first hubs."""

OWN_CHECK = ("Depends on the application's own health check.", "See `mpreg health` at this node.")
"""For the checks that a program adds."""


def findings_of(
    report: HealthReport,
    node: NodeId,
    wall_ms: int,
    undecided: Mapping[PoolId, tuple[str, bool]] = MappingProxyType({}),
) -> Iterator[Finding]:
    """Yield one finding for each health check of a node that is not healthy.

    `undecided` has the pools that decide nothing although enough voters respond: the reason, and whether most members
    report it. That is a finding about the pool. If only few report it, the pool decides, but those members cannot reach
    its engine.
    """
    mixed: dict[PoolId, list[str]] = {}
    broken: list[str] = []
    if report.status == "draining":
        yield Finding("draining", node, f"node {node} is draining", wall_ms)
    for name, check in report.checks.items():
        if check.status != "healthy" and name != "reachability":  # that one has findings of its own
            reasons = check.details.get("reasons")
            if isinstance(reasons, list):
                broken += [reason.removesuffix(f" {STOPPED}") for reason in reasons if str(reason).endswith(STOPPED)]
                reasons = _without_strategies(reasons, node, mixed)
                if not reasons:
                    continue
            if name == "consensus_manager" and isinstance(reasons, list):
                few = dict(_too_few(check))
                undecided = {pool: why for pool, why in undecided.items() if pool not in few}
                yield from (Finding("no_quorum", pool, f"pool {reason}", wall_ms, True) for pool, reason in few.items())
                for pool, (why, is_critical) in undecided.items():
                    what = shortened(f"pool {pool} cannot commit at {node}: {why}")
                    missing = (AWAITED,) if why.endswith(BOOTSTRAP_KEY) else ()
                    yield Finding("undecided", pool, what, wall_ms, is_critical, lacking=missing)
                reported = {*few.values(), *(f"{pool}: {why}" for pool, (why, _) in undecided.items())}
                reasons = [reason for reason in reasons if reason not in reported]
                if not reasons:
                    continue
            why = "; ".join(map(str, reasons)) if isinstance(reasons, list) else f"it is {check.status}"
            what = shortened(f"{node}: {why}")
            kind = "wrong_clock" if name == "clock" else name[:WHAT_CHARACTERS_MAX]
            yield Finding(kind, node, what, wall_ms, check.status == "unhealthy")
    if broken:
        what = shortened(f"{node}: a strategy stopped after errors: {', '.join(broken)}")
        yield Finding("broken_strategy", node, what, wall_ms, True)
    for pool, words in mixed.items():
        yield Finding("mixed_strategies", pool, shortened(f"pool {pool}: {'; '.join(words)}"), wall_ms)


def _without_strategies(reasons: Sequence[Any], node: NodeId, mixed: dict[PoolId, list[str]]) -> Sequence[Any]:
    """Return the reasons that are not about strategies. Protocol mismatches, which come last, go to `mixed`."""
    end = next((at for at, reason in enumerate(reasons) if str(reason).endswith(ONE_STRATEGY)), len(reasons))
    for reason in reasons[end:]:
        pool, _, rest = reason.partition(": ")
        if rest:  # else it says how many more there are
            mixed.setdefault(pool, []).append(rest.partition(": ")[0].replace("this node", node))
    return [reason for reason in reasons[:end] if not str(reason).endswith(STOPPED)]


def _too_few(check: Check) -> Iterator[tuple[PoolId, str]]:
    """The pools with too few voters, and what the check says of each. Other members say the same of these pools."""
    for pool, quorum in check.details.items():
        if isinstance(quorum, dict) and quorum["reachable"] < quorum["needed"]:
            yield pool, lacking(pool, quorum["reachable"], quorum["needed"])


def advise_all(diagnoses: Sequence[Diagnosis]) -> list[FindingView]:
    """Return the causes with their symptoms. The symptoms follow once more, for scripts that look for their kinds.

    The warnings that a link explains are not repeated: they blame ports and nodes that work.
    """
    causes: list[FindingView] = []
    repeated: list[FindingView] = []
    for cause, found in diagnoses:
        view, is_link = advise(cause), cause.kind in LINK_KINDS.values()
        symptoms = [replace(advise(each), cause=cause.kind) for each in found]
        if is_link or cause.kind in ("partition", "certificates"):  # their own remedies would not help
            symptoms = [replace(each, affects=view.affects, do=view.do) for each in symptoms]
        causes.append(replace(view, symptoms=tuple(symptoms)))
        repeated += (each for each in symptoms if not is_link or each.severity == "critical")
    return causes + repeated


def advise(finding: Finding) -> FindingView:
    """Return a finding with its impact and remedy."""
    affects, do = ADVICE.get(finding.kind, OWN_CHECK)
    if finding.lacking:
        do = " ".join(VOTERS[how] for how in finding.lacking if how in VOTERS) or do
    return FindingView(
        severity="critical" if finding.is_critical else "warning",
        what=finding.what,
        where=finding.where,
        since=finding.since_ms / MS_PER_S,
        affects=affects,
        do=do,
        kind=finding.kind,
    )
