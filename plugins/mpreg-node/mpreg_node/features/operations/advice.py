"""Impact and remedy for each kind of finding."""

from collections.abc import Iterator, Mapping, Sequence
from types import MappingProxyType
from typing import Any

from mpreg_core import Check, FindingView, HealthReport, NodeId, PoolId
from mpreg_core.units import MS_PER_S
from mpreg_node.features.operations.findings import (
    AWAITED,
    FORGETFUL,
    FULL,
    MOVED,
    SILENT,
    WHAT_CHARACTERS_MAX,
    Finding,
    shortened,
)
from mpreg_node.observe.health import ONE_STRATEGY, STOPPED, lacking

ADVICE: dict[str, tuple[str, str]] = {
    "dead_hub": (
        "The nodes below it join other hubs. If some do not, they are listed here, too.",
        "Start it again. If the machine is lost, start a new one with the same id. If it runs, see `mpreg health` "
        "there, and check its `network.advertise_host` and the firewalls.",
    ),
    "lost_nodes": (
        "They may be dead, or cut off with their hub. What only they served is missing.",
        "Look whether their machines run. Start the hub again, or let them join another one.",
    ),
    "lost_clusters": (
        "Nobody finds these applications.",
        "Start the hub again: it knows them if it has a `node.data_dir`. Otherwise, register them again. A hub on "
        "another machine does not take over an application that has a loopback address.",
    ),
    "no_healthy_instance": (
        "Requests to the service fail.",
        "Repair an instance, or start one: `mpreg services` shows each with its check. If one is gone for good, "
        "`mpreg clusters deregister ID` ends this report. If the node that lost it has failed, start it.",
    ),
    "served_from_far_away": (
        "Requests from these regions go to another region, and take longer.",
        "Repair or start an instance there: `mpreg services` shows each with its check. If an instance is gone for "
        "good, `mpreg clusters deregister ID` ends this report.",
    ),
    "service_degraded": (
        "The service answers, but has less capacity.",
        "See which instances are not healthy, and why: `mpreg services NAME`.",
    ),
    "service_failing": (
        "Most requests end in an error or a time-out. No instance is ejected, because none is known to do better.",
        "Read the logs of the instances, which `mpreg services NAME` lists. Look for a cause that they share: a "
        "database, a new release, or a caller that sends bad payloads.",
    ),
    "breaker_open": (
        "That node sends the requests to other instances, if there are any.",
        "Read the log of the instance, and test the line to it. The breaker closes by itself after a good probe.",
    ),
    "outdated_directory": (
        "These members may send requests to instances that are gone, and may not find new ones.",
        "Test the gossip port between them: `mpreg network-test`. If `mpreg_items_rejected_total` grows there, the "
        "directory is too large: move services to another hub.",
    ),
    "service_record_cut": (
        "Its services are found, but each counts as one healthy instance, and its clients are not found by name.",
        "Connect some of the clients to a hub, or to another node. The finding ends five minutes after the last cut.",
    ),
    "dead_node": (
        "Requests go to other nodes that serve the same. What only this node served is missing.",
        "Start it again. If it runs, check its `network.advertise_host` and the firewalls: `mpreg network-test`.",
    ),
    "no_quorum": (
        "The pool decides nothing: linearizable writes, locks and leaders wait or fail.",
        "Start the other voters again, each with its old `node.data_dir`.",
    ),
    "undecided": (
        "Linearizable writes, locks and leaders wait or fail there. If it is critical, most members are affected.",
        "If etcd decides for the pool, repair it, or the way to it. Otherwise, see `mpreg network-test`. If all voters "
        "restarted without a disk, stop them all, and start them together.",
    ),
    "quorum_at_risk": (
        "If one more voter is lost, the pool decides nothing.",
        "Start the other voters again, each with its old `node.data_dir`.",
    ),
    "queue_groups_truncated": (
        "Messages that pass an older node do not reach the queue groups that it has not heard of.",
        "Update the older nodes of that pool. Until then, use fewer subscriptions with a queue: wildcards help.",
    ),
    "mixed_versions": (
        "Nothing, while an update is under way.",
        "Finish the update. `mpreg members` shows the version of each node.",
    ),
    "broken_strategy": (
        "The node does not do this work in that pool.",
        "Read the error in the log of the node, and restart the node. If it stops again, give the pool another "
        "strategy: `mpreg strategy swap`.",
    ),
    "mixed_strategies": (
        "These members ignore each other in this work. So news, decisions or a dead node may be missed.",
        "Give all members the same strategy: `mpreg strategy swap` does it at once. Then correct their configurations.",
    ),
    "closed_port": (
        "All that goes through this port is late or lost: news, decisions or requests.",
        "Open the port in the firewall. If it is open, the line may lose large packets (MTU): run `mpreg network-test "
        "--target HOST:PORT` at the one node, with the gossip port of the other.",
    ),
    "udp_blocked": (
        "Nothing is lost, because the nodes use TCP instead. That takes a connection to each port of each member.",
        "Allow UDP in both directions on the gossip, membership and consensus ports, or find out why datagrams are "
        "lost. `mpreg network-test` shows whether it worked. The nodes go back to UDP by themselves.",
    ),
    "unresponsive_node": (
        "Requests and decisions that need this node wait, or time out.",
        "Look whether it is frozen or overloaded, and test the line: `mpreg network-test`. If one node says this of "
        "all others, the cause is at that node.",
    ),
    "different_keys": (
        "A node or a program there cannot join: one of the two refuses the key or the certificate of the other.",
        "Compare `mpreg keys list` on both: nodes need the same key. One authority signs all certificates.",
    ),
    "wrong_clock": (
        "Tokens and certificates may be refused there. If it reaches no other node, its writes may get a wrong order.",
        "Have the clock set by NTP: `timedatectl` shows whether it is.",
    ),
    "late_work": (
        "Requests and answers wait there, and others may take the node for dead.",
        "If other programs use the processor, move them away. If not, a plugin or a handler takes too long at once.",
    ),
    "over_limit": (
        "The hub does more work than it is configured for, and has less room if another hub fails.",
        "Start the hub that the nodes belong to: they go back, unless `node.goes_home` is off. If it is gone for good, "
        "give them another `node.parent_hub`, or raise the limit.",
    ),
    "limit_exceeded": (
        "What the finding names is lost or late at this node. The finding ends five minutes after the last drop.",
        "Remove the cause: a slow listener or peer, a missing hub or worker, too many subscriptions, too many or too "
        "large keys, a wrong clock. The metric `mpreg_limit_exceeded_total` shows whether it goes on.",
    ),
    "unlisted_nodes": (
        "Requests that name one of these nodes fail if they come from outside this hub. Its services are still found.",
        "Move some nodes or local hubs to another hub, or ask them by a service instead of by their id.",
    ),
    "no_failover_room": (
        "Nothing now. If this hub fails, some of its nodes may find no other hub.",
        "Raise the limit of the other hubs, add a hub, or let one stand by for this hub: `node.stands_by_for`.",
    ),
    "draining": (
        "New requests go to other nodes, and the nodes below it join other hubs.",
        "Stop it, or let it go on: `mpreg resume`.",
    ),
    "gossip_protocol": ("News reaches this node late, or not at all.", "See `mpreg health` and the log of this node."),
    "membership_protocol": (
        "This node may be cut off from the others.",
        "See `mpreg members` there, and test the line with `mpreg network-test`.",
    ),
    "consensus_manager": (
        "Linearizable writes, locks and leaders wait or fail in this pool.",
        "See `mpreg health` there: what does not answer must come back.",
    ),
    "transport": ("Messages to other nodes are late or lost.", "See `mpreg health` there, and test the line."),
    "storage": (
        "A full store refuses new keys or jobs. What is written while the disk is full is lost if the node restarts.",
        "Make room in the store that is named, or on the disk of `node.data_dir`. The node goes on by itself.",
    ),
    "certificates": (
        "Other nodes and clients refuse the node as soon as its certificate has expired.",
        "Write a new certificate over the old file: the node takes it without a restart.",
    ),
    "tokens": (
        "A token that was to be revoked may still be accepted, or a new key of the issuer is not known.",
        "Correct the file that the finding names. The node reads it again within a second.",
    ),
    "configuration": (
        "The node goes on with its old configuration, and could not start again with the new one.",
        "Correct its file. `mpreg validate` says what is wrong, and `mpreg reload` takes it.",
    ),
    "hub": (
        "The node, and what is below it, may be cut off from nodes that are not in its pools.",
        "See `mpreg status` there. It says which hubs were asked, and what they answered.",
    ),
}
"""Kind of a finding -> its impact and its remedy."""

VOTERS = {
    SILENT: "Start the silent voters again, each with its old `node.data_dir`. If they run, repair the line to them.",
    MOVED: "Voters below another hub vote again when they come back. If they stay there, run `mpreg recover` for this "
    "pool, with `--pool`, at a voter that can still vote.",
    AWAITED: "Start the other global hubs, with the same `federation.seeds`. If they run, `mpreg health` there says "
    "why they do not join. If there are no more, lower `federation.bootstrap_expect`.",
    FULL: "Make room on the full disk.",
    FORGETFUL: "Voters without their memory get it from the others. If the pool decides nothing for longer than ten "
    "seconds, run `mpreg recover` at one with its memory.",
}
"""Remedy for voters that do not vote, by reason."""

BOOTSTRAP_KEY = "federation.bootstrap_expect"
"""Ends the reason of a pool that waits for its first hubs."""

OWN_CHECK = ("What the program checks there.", "See `mpreg health` at this node.")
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
        yield Finding("draining", node, f"node {node} takes no new requests", wall_ms)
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
                    what = shortened(f"pool {pool} decides nothing at {node}: {why}")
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
