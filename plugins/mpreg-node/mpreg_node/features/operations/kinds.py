"""Each kind of finding: its text, its impact, its remedy, and the causes that explain it.

To add a kind, add a row to `KINDS`, and build it with `finding_of`. A health check that fails needs only the row: its
name is the kind.
"""

from collections.abc import Iterable
from typing import Literal, NamedTuple

from mpreg_core.limits import NAME_CHARACTERS_MAX
from mpreg_node.features.operations.finding import (
    AWAITED,
    FORGETFUL,
    FULL,
    MOVED,
    SHUT_DOWN,
    SILENT,
    SUBJECTS_MAX,
    Finding,
    Subject,
    SubjectType,
    shortened,
)

type Cause = Literal["certificate", "link", "partition", "dead", "port", "latency", "instances", "errors"]

NETWORK: tuple[Cause, ...] = ("certificate", "link", "partition")
"""These make a running node look dead, so the remedies of their symptoms would not help."""

OUTAGE: tuple[Cause, ...] = (*NETWORK, "dead")
PEER: tuple[Cause, ...] = ("port", "latency")
SERVICE: tuple[Cause, ...] = ("instances", "errors")

UNSEEN = "cannot be seen from here"

CHECK = "{where}: {why}"
"""The text of a health check that fails."""


class Kind(NamedTuple):
    """A kind's text, as a template for `str.format`, its impact and its remedy.

    - `about`: the type of its `where`.
    - `cause`: the class of cause that it is. `follows`: the classes that it can be a symptom of.
    - `match`: what such a cause must concern: its own `subject`; an end of its `path`, and for a link both ends; or
      `any` of its subjects.
    - `unseen`: its text as a symptom of a broken network, whose other side may be alive.
    - `summary`: how many services have a finding of their own, and the words for the rest.
    """

    text: str
    affects: str
    do: str
    about: SubjectType = "node"
    cause: Cause | None = None
    follows: tuple[Cause, ...] = ()
    match: Literal["subject", "path", "any"] = "any"
    unseen: str = ""
    summary: tuple[int, str] | None = None


KINDS: dict[str, Kind] = {
    "partition": Kind(
        "{why}",
        "The other side may still be working. Each side serves its own instances, and a pool commits only on a side "
        "that has its quorum.",
        "Run `mpreg doctor` on the other side. If it responds, repair the network between the two: they rejoin "
        "automatically. If its machines are down, start them. Do not run `mpreg recover` while they may be running.",
        about="region",
        cause="partition",
    ),
    "separate_pools": Kind(
        "the federation has separate global pools, which only federation.seeds can join: {where} is not in that of "
        "{hubs}",
        "Each pool has its own keys, locks, queues and services. Both can grant the same lock.",
        "To join them, list the global hubs in each other's `federation.seeds`, and reload: `federation.peers` only "
        "gives addresses. If both have written a key or granted a lock, the established pool's stays, and the other "
        "is reported. If they run apart on purpose, add the other hub's id to `federation.separate_from`.",
    ),
    "lost_value": Kind(
        "{why}",
        "Its writer got a success, but the key has another value. A lock may have had two holders. Either a node "
        "took an eventual write before it knew that the key is linearizable, or two separate pools have met.",
        "`mpreg state list mpreg.lost/` shows the values that lost. Write one again if you need it. Then end this "
        "finding with `mpreg state delete mpreg.lost/KEY`, in the scope of the key.",
        about="setting",
    ),
    "incomplete_replica": Kind(
        "{where} may still lack keys of {pool}, which was restored from a backup",
        "While no member with all keys responds, linearizable operations on keys that the node lacks fail there.",
        "Stop no other member of the pool until this ends. If it is critical, start the hubs that are down. If one is "
        "lost, `mpreg force-leave` gives up the keys that only it had.",
    ),
    "link_down": Kind(
        "the link {between} is down: both ends run, but cannot reach each other",
        "Traffic between the two takes a detour, or fails if there is none.",
        "Check the routes, tunnels and firewalls between them. All ports are silent, and no node needs a restart.",
        cause="link",
    ),
    "one_way_link": Kind(
        "packets {between} are lost; the other direction works",
        "No connection between the two works. Their traffic takes a detour, or fails if there is none.",
        "Check the sender's route and outbound rules, and the receiver's inbound rules. No node needs a restart.",
        cause="link",
    ),
    "packet_loss": Kind(
        "packet loss {between}: about {percent} % of the round trips fail",
        "Requests and commits on this link are slow or time out, and live nodes may be suspected.",
        "Look for a saturated link or a faulty interface between them, for example with `mtr`.",
        cause="link",
    ),
    "mtu_black_hole": Kind(
        "large packets are lost {between}, and small ones arrive",
        "A connection on this link stalls at its first large message.",
        "Allow the ICMP messages of path MTU discovery, clamp the TCP MSS on the tunnel, or lower the MTU of the "
        "hosts. `tracepath HOST` shows the path's MTU.",
        cause="link",
    ),
    "dead_hub": Kind(
        "{title} {where} of region {region} is unreachable at {host}",
        "Its child nodes fail over to other hubs. Those that do not are listed here, too.",
        "If it is down or frozen, restart it. If the machine is lost, start a new one with the same id, or run `mpreg "
        "force-leave ID`. If it runs, see `mpreg health` there, and check its `network.advertise_host` and the "
        "firewalls.",
        cause="dead",
        follows=NETWORK,
        match="subject",
        unseen="{title} {where} of region {region} cannot be seen from here, at {host}",
    ),
    "missing_hub": Kind(
        "{tier} hub {where} of region {region} at {host} has stopped, and has not returned",
        "The federation runs with one hub fewer, so it tolerates fewer failures.",
        "Start it, or a new hub with the same id. If it is gone for good, or a hub with another id replaces it, run "
        "`mpreg force-leave ID`.",
        follows=NETWORK,
        match="subject",
        unseen="{tier} hub {where} of region {region} cannot be seen from here, at {host}",
    ),
    "balancer_failed": Kind(
        "{why}",
        "This node places requests with the default balancer. If the service requires its own, they fail.",
        "Fix the plugin, test it with `mpreg plugins check`, and restart the node. Or select another balancer or other "
        "options. `mpreg strategy list` at the node shows the services.",
    ),
    "balancer_missing": Kind(
        "{why}",
        "This node places requests with the balancer of its tier. If the service requires its own, they fail.",
        "Install the same version of the plugin on all nodes and restart them, or select another balancer.",
    ),
    "lost_nodes": Kind(
        "the state of the nodes that connect through {where} is unknown: {lost}",
        "They may be dead, or cut off with their hub. Services that only they served are unavailable.",
        "Check that their machines are up. Restart the hub, or let them join another one.",
        follows=OUTAGE,
        match="subject",
    ),
    "lost_clusters": Kind(
        "no hub has the instances that were registered with {where}: {lost}",
        "These applications cannot be discovered.",
        "Restart the hub: it restores them from its data directory. If that is lost, register them again. A hub on "
        "another machine does not take over an application that has a loopback address.",
        follows=OUTAGE,
        match="subject",
        unseen="the instances that were registered with {where} cannot be seen from here: {lost}",
    ),
    "no_healthy_instance": Kind(
        "service {where} has no healthy instance{why}",
        "Requests to the service fail, unless its policy is to fail open.",
        "Fix or start an instance: `mpreg services` shows each with its health check. If one is permanently gone, "
        "`mpreg instances deregister ID` clears this finding. If the node that lost it has failed, restart that node.",
        about="service",
        cause="instances",
        follows=OUTAGE,
        unseen="on this side, service {where} has no healthy instance{why_unseen}",
        summary=(8, "without a healthy instance"),
    ),
    "served_from_far_away": Kind(
        "service {where} is served only from {up}, with no healthy instance in {down}{why}",
        "Requests from these regions go to another region, and take longer.",
        "Fix or start an instance there: `mpreg services` shows each with its health check. If one is permanently "
        "gone, `mpreg instances deregister ID` clears this finding.",
        about="service",
        cause="instances",
        follows=OUTAGE,
        unseen="on this side, service {where} is served only from {up}, with no healthy instance in {down}{why_unseen}",
        summary=(3, "served only from other regions"),
    ),
    "service_degraded": Kind(
        "service {where} is degraded, its instances are {counts}{why}",
        "The service is available, but with less capacity.",
        "See which instances are not healthy, and why: `mpreg services NAME`.",
        about="service",
        cause="instances",
        follows=OUTAGE,
        unseen="on this side, service {where} is degraded, its instances are {counts}{why_unseen}",
        summary=(3, "degraded"),
    ),
    "service_failing": Kind(
        "service {where} fails {share} its requests at {at}{why}",
        "Most requests fail or time out. No instance is ejected, because none is known to do better.",
        "Read the logs of the instances, which `mpreg services NAME` lists. Look for a cause that they share: a "
        "database, a new release, or a caller that sends bad payloads.",
        about="service",
        cause="errors",
        follows=SERVICE,
        summary=(3, "failing most requests"),
    ),
    "service_overloaded": Kind(
        "service {where} is overloaded: of the requests from {at}, {how}",
        "Its instances are at their limits. The surplus takes longer in another region, or fails with `overloaded`.",
        "Add instances near the callers, or send less. `mpreg services NAME` shows the limits and queues. If the "
        "instances have capacity to spare, raise their `concurrency`. If they have become slower, read their logs. "
        "If other regions have room, the service's balancer or failover policy may keep requests from spilling there: "
        "`mpreg strategy list` names the balancer.",
        about="service",
        follows=SERVICE,
        summary=(3, "overloaded"),
    ),
    "breaker_open": Kind(
        "service {where}: the circuit breaker of {names} is {state} at {at}: {why}",
        "That node sends the requests to other instances, if there are any.",
        "Read the log of the instance, and test the network path to it. The breaker closes after a successful probe.",
        about="service",
        follows=OUTAGE + PEER + SERVICE,
        summary=(3, "with an open circuit breaker"),
    ),
    "outdated_directory": Kind(
        "the service directory of {names} is stale: the changes of {where} are not acknowledged",
        "These members may send requests to instances that are gone, and may not find new ones.",
        "Test the gossip port between them: `mpreg network-test`. If `mpreg_items_rejected_total` grows there, the "
        "directory is too large: move services to another hub.",
        follows=OUTAGE + PEER,
        match="path",
    ),
    "service_record_cut": Kind(
        "{where} has more clients and services than fit into the record that it sends to its hub",
        "Its services are discoverable, but each counts as one healthy instance, and its clients cannot be addressed "
        "by name.",
        "Connect some of the clients to a hub, or to another node. The finding clears five minutes after the last "
        "truncation.",
    ),
    "dead_node": Kind(
        "{title} {where} of region {region} is unreachable at {host}",
        "Requests go to other instances. Services that only this node served are unavailable.",
        "Restart it, or remove it: `mpreg force-leave ID`. If it runs, check its `network.advertise_host` and the "
        "firewalls: `mpreg network-test`.",
        cause="dead",
        follows=NETWORK,
        match="subject",
        unseen="{title} {where} of region {region} cannot be seen from here, at {host}",
    ),
    "no_quorum": Kind(
        "pool {where}: {why}",
        "The pool has no quorum: linearizable writes, locks and leader elections block or fail.",
        "Restart the other voters, each with its old `node.data_dir`. If all hubs were shut down, the last one is "
        "needed. If it or its disk is lost, run `mpreg recover` at the hub that stopped before it.",
        about="pool",
        follows=OUTAGE,
        unseen="on this side, {what}",
    ),
    "undecided": Kind(
        "pool {where} cannot commit at {at}: {why}",
        "Linearizable writes, locks and leader elections block or fail there. If it is critical, most members are "
        "affected.",
        "If the node is catching up, wait: `mpreg status` shows the progress. If the pool uses etcd, fix etcd or the "
        "network path to it. Otherwise, see `mpreg network-test`. If the voters have lost their disks, run "
        "`mpreg recover`: it says if another member must do that, or if all must restart.",
        about="pool",
        follows=OUTAGE,
        unseen="on this side, {what}",
    ),
    "quorum_at_risk": Kind(
        "pool {where}: {why}",
        "If one more voter is lost, the pool loses its quorum.",
        "Restart the other voters, each with its old `node.data_dir`. If one is lost, start a new hub with its id.",
        about="pool",
        follows=OUTAGE,
        unseen="on this side, {what}",
    ),
    "recording_gap": Kind(
        "{why}",
        "Requests are not affected. A recording of an incident may lack its decisive seconds.",
        "Raise `recorder.bytes_max` and restart the node. If you need no recordings, set `recorder.minutes` to 0.",
    ),
    "dead_letters": Kind(
        "{why}",
        "These jobs were not done. They take room from their queue, which refuses new jobs when that is used up.",
        "`mpreg queues show NAME.dead` has the reasons. Fix the cause and run `mpreg queues requeue NAME`, or delete "
        "them with `mpreg queues purge NAME.dead`.",
        about="pool",
    ),
    "queue_filling": Kind(
        "{why}",
        "A full queue refuses new jobs, and holds back the messages of its bindings. Other queues go on.",
        "Start more workers. Requeue or purge its dead letters, and purge a queue that nobody needs: `mpreg queues`. "
        "Or raise `max_jobs` and `max_bytes` in `plugins.options.queues`.",
        about="pool",
    ),
    "jobs_not_merged": Kind(
        "{why}",
        "These jobs are from a pool that was founded apart. No worker gets them until the merged pool has taken them.",
        "Restore the pool's quorum, or make room in its queues. The hub retries by itself: keep its data directory.",
        about="pool",
    ),
    "binding_stalled": Kind(
        "{why}",
        "The messages are kept. If more come, publishing to their topics fails.",
        "If the queue is full, start its workers, or run `mpreg queues unbind NAME PATTERN --scope SCOPE` at a hub of "
        "its pool, which discards these messages. Else bring back the hubs of that pool.",
    ),
    "slow_subscriber": Kind(
        "{why}",
        "No message is lost. Publishers of its topics wait for room, and fail at their timeout.",
        "Make that program read faster, or stop it. To spread the work, use a queue group, or bind a queue.",
    ),
    "queue_without_worker": Kind(
        "{why}",
        "These jobs wait. A full queue refuses new jobs.",
        "Start a worker. If one runs, compare its queue's name and scope with `mpreg queues`, and read its log.",
        about="pool",
    ),
    "unsupported_release": Kind(
        "pool {where}: a hub of 0.5.0 has admitted {names}, which runs a release before 0.5.0",
        "Upgraded nodes refuse to join its pool, and do not count its vote. It may drop the headers of calls.",
        "Upgrade it through 0.5.0, or stop it.",
        about="pool",
    ),
    "mixed_versions": Kind(
        "pool {where}: {many} members run {usual}, {others}",
        "None, while a rolling update is in progress.",
        "Finish the update. `mpreg members` shows the version of each node.",
        about="pool",
    ),
    "different_roles": Kind(
        "the roles differ in pool {where}: {groups}",
        "What a program may do depends on the node that it connects to, and may change at a failover.",
        "Give these nodes the same `security.authorization`, and run `mpreg reload` at each.",
        about="pool",
    ),
    "unenforced_roles": Kind(
        "roles are not enforced at {at}: {names}",
        "A caller with one of these roles may do all that an operator may. Its refusals are only logged and counted.",
        "Add the grants that the logs name. Then remove `enforce: false`, and run `mpreg reload` at each node.",
        about="setting",
    ),
    "security_differs": Kind(
        "{where} and {other} have different {parts}",
        "One of them may accept a caller that the other refuses, such as one that was revoked.",
        "Run `mpreg security status` to see which nodes differ from most. Copy the files to them, or make the change "
        "with `mpreg security`.",
    ),
    "authority_expires": Kind(
        "{why}",
        "All certificates end with their CA. Every node then loses its connections at the same moment.",
        "Replace the authority: create one with `mpreg tls ca create`, let all nodes and clients trust both, and then "
        "give each a new certificate. A renewal does not help.",
        about="setting",
    ),
    "crl_expires": Kind(
        "{why}",
        "Nodes go on using an expired list. A client that has it refuses every hub.",
        "Get the current list from the CA, and copy it to the nodes and the clients.",
        about="setting",
    ),
    "caller_expires": Kind(
        "{why}",
        "The caller is refused from then on.",
        "Renew its certificate with `mpreg tls cert renew`, or issue a new token. The finding ends a minute after the "
        "caller has connected with the new one.",
    ),
    "unfinished_rotation": Kind(
        "{why}",
        "The old secret is still valid.",
        "Run `mpreg security status`, and mend, start or remove the nodes that it names. Then run the rotation again.",
        about="setting",
    ),
    "security_lost": Kind(
        "{why}",
        "They were on the disks that are lost, and the backup lacks them. What they had ended is accepted again.",
        "Copy the current secrets from your secrets.yaml into the file of each node, and reload it. Make the other "
        "changes again with `mpreg security`.",
        about="setting",
    ),
    "foreign_claim": Kind(
        "{why}",
        "That instance gets no requests at this address, or for this model. It could read those of the other service.",
        "Give it an address or a model of its own, or deregister the other instance if that is gone. If the two are "
        "meant to share it, register both as an operator. The finding ends ten minutes after the last refusal.",
        about="setting",
    ),
    "broken_strategy": Kind(
        "{where}: a strategy stopped after errors: {names}",
        "That strategy no longer runs on the node in that pool.",
        "Read the error in the log of the node, and restart the node. If it stops again, give the pool another "
        "strategy: `mpreg strategy swap`.",
    ),
    "mixed_strategies": Kind(
        "pool {where}: {why}",
        "These members drop each other's messages of this strategy. Updates, commits or node failures may be missed.",
        "Give all members the same strategy: `mpreg strategy swap` does it for the whole pool. Then correct their "
        "configurations.",
        about="pool",
    ),
    "closed_port": Kind(
        "{why}",
        "All traffic on this port is delayed or lost: gossip, consensus or requests.",
        "Open the port in the firewall. If it is open, the network may drop large packets (MTU): run `mpreg "
        "network-test --target HOST:PORT` on one node, with the gossip port of the other.",
        cause="port",
        follows=OUTAGE,
        match="path",
    ),
    "udp_blocked": Kind(
        "{why}",
        "Nothing is lost, because the nodes fall back to TCP. That takes a connection to each port of each member.",
        "Allow UDP in both directions on the gossip, membership and consensus ports, or find out why datagrams are "
        "lost. `mpreg network-test` shows whether it worked. The nodes return to UDP automatically.",
        follows=OUTAGE,
        match="path",
    ),
    "unresponsive_node": Kind(
        "{why}",
        "Requests and commits that need this node are delayed, or time out.",
        "Check whether it is paused or overloaded, and run `mpreg network-test`. If one node reports this of all "
        "others, the cause is at that node.",
        cause="latency",
        follows=OUTAGE,
        match="path",
    ),
    "different_keys": Kind(
        "{where} has no connection with {hosts}",
        "A node or a client there cannot join: one of the two refuses the key or the certificate of the other.",
        "Compare `mpreg keys list` on both: nodes need the same key. One CA must sign all certificates.",
        follows=("certificate",),
    ),
    "wrong_clock": Kind(
        "the clock of {where} is {seconds:.0f} s {how} that of {other}",
        "Tokens and certificates may be refused there. If it reaches no other node, its writes may be ordered wrongly.",
        "Synchronize the clock with NTP: `timedatectl` shows the status.",
    ),
    "late_work": Kind(
        "the event loop of {where} lags by up to {seconds:.1f} s",
        "Requests and responses are delayed there, and others may declare the node failed.",
        "If other processes use the CPU, move them away. If not, a plugin or a handler blocks the event loop.",
    ),
    "over_limit": Kind(
        "{where} has {count} child nodes, and {key} is {limit}{guests}",
        "The hub is over its configured capacity, and has less headroom if another hub fails.",
        "Restart the nodes' parent hub: they fail back, unless `node.goes_home` is off. If it is permanently gone, "
        "give them another `node.parent_hub`, or raise the limit.",
        follows=OUTAGE,
    ),
    "limit_exceeded": Kind(
        CHECK,
        "The named data is dropped or delayed at this node. The finding clears five minutes after the last drop.",
        "Remove the cause: a slow listener or peer, a missing hub or worker, too many subscriptions, too many or too "
        "large keys, a wrong clock. The metric `mpreg_limit_exceeded_total` shows whether it continues.",
    ),
    "unlisted_nodes": Kind(
        "{where} has {count} nodes below it, and advertises only {limit} to other hubs; not {names}",
        "Requests addressed to one of these nodes fail if they come from outside this hub. Its services are still "
        "discoverable.",
        "Move some nodes or local hubs to another hub, or address them by service instead of by id.",
    ),
    "no_failover_room": Kind(
        "if {where} fails, the other {tier} hubs of pool {pool} take at most {room} of its {count} nodes ({key})",
        "None yet. If this hub fails, some of its nodes may find no other hub.",
        "Raise the limit of the other hubs, add a hub, or add a standby for this hub: `node.stands_by_for`.",
    ),
    "draining": Kind(
        "node {where} is draining",
        "New requests go to other nodes, and the nodes below it join other hubs.",
        "Stop it, or undo the drain: `mpreg resume`.",
    ),
    "gossip_protocol": Kind(
        CHECK,
        "Gossip reaches this node late, or not at all.",
        "See `mpreg health` and the log of this node.",
        follows=OUTAGE + PEER,
        match="path",
    ),
    "membership_protocol": Kind(
        CHECK,
        "This node may be partitioned from the others.",
        "See `mpreg members` there, and run `mpreg network-test`.",
        follows=OUTAGE,
    ),
    "consensus_manager": Kind(
        CHECK,
        "Linearizable writes, locks and leader elections block or fail in this pool.",
        "See `mpreg health` there, and restore the voters or the engine that it reports as unreachable.",
        follows=OUTAGE,
    ),
    "transport": Kind(
        CHECK,
        "Messages to other nodes are late or lost.",
        "See `mpreg health` there, and run `mpreg network-test`.",
        follows=OUTAGE,
    ),
    "storage": Kind(
        CHECK,
        "A full store refuses new keys or jobs. A node that cannot write to its disk takes no write, and cannot vote.",
        "Free space in the named store, or on the disk of `node.data_dir`: the node then recovers. After any other "
        "error of the disk, fix its cause and restart the node. If its files are gone, try `mpreg backup` first. "
        "If the disk is only slow, move its other load away, or move `node.data_dir` to a faster one.",
    ),
    "journals": Kind(
        CHECK,
        "The node gets the records back from its pools. Eventual writes and messages that only it had are lost.",
        "Find out why `node.data_dir` lost data: a replaced host, a failing disk, a restored copy, a volume that is "
        "not kept. The finding clears after a minute, once the node has caught up. If its pool has no quorum, restart "
        "the voters that are down. Run `mpreg recover` only if that does not help.",
    ),
    "certificates": Kind(
        "the certificate of {where} at {host} has expired, and {at} refuses it",
        "Other nodes and clients refuse the node as soon as its certificate has expired.",
        "Write a new certificate over the old file: the node reloads it without a restart. If its CA has expired, "
        "replace the authority.",
        cause="certificate",
        follows=("certificate",),
    ),
    "credentials": Kind(
        CHECK,
        "The node may miss a revocation or a new key, or be refused when its certificate has expired.",
        "Remove the cause that the finding names, and the node retries. A certificate that has expired needs "
        "`mpreg tls cert renew`.",
    ),
    "backup": Kind(
        CHECK,
        "A restore would lose all that was written since the newest backup.",
        "Give the directory space and write access, or restore the pool's quorum. The node retries by itself.",
    ),
    "tokens": Kind(
        CHECK,
        "A revoked token may still be accepted, or a new key of the issuer is not known.",
        "Correct the file, the provider or the plugin that the finding names. The node reloads a file within a second.",
    ),
    **dict.fromkeys(
        ("dns", "consul"),
        Kind(
            CHECK,
            "Clients of this listener get no answers, or answers that lack instances.",
            "If it cannot listen, free its port or set another; the node retries. If its catalog is stale or "
            "incomplete, restore the hubs that it names. Until then, point its clients at another node.",
            follows=OUTAGE,
        ),
    ),
    **dict.fromkeys(
        ("gateway", "admin-http"),
        Kind(
            CHECK,
            "Clients cannot connect to this port of the node.",
            "If it cannot listen, free its port or set another; the node retries. Its log has the cause.",
        ),
    ),
    "configuration": Kind(
        CHECK,
        "The node keeps its old configuration, and would fail to restart with the new one.",
        "Correct its file. `mpreg validate` shows the errors, and `mpreg reload` applies it.",
    ),
    "hub": Kind(
        CHECK,
        "The node, and its subtree, may be partitioned from nodes that are not in its pools.",
        "See `mpreg status` there. It shows which hubs were tried, and their responses.",
        follows=OUTAGE,
    ),
}

OWN_CHECK = Kind(CHECK, "Depends on the application's own health check.", "See `mpreg health` at this node.")
"""For the checks that a program adds."""

OF_SERVICES = {name: kind.summary for name, kind in KINDS.items() if kind.summary}

VOTERS = {
    SILENT: "Restart the unreachable voters, each with its old `node.data_dir`. If they run, fix the network path to "
    "them.",
    SHUT_DOWN: "A hub that was shut down still counts as a voter. Start it again before you stop another. If "
    "it will not return, run `mpreg force-leave ID`.",
    MOVED: "Voters that failed over to another hub vote again after failback. If they stay there, run `mpreg recover` "
    "for this pool, with `--pool`, at a voter that can still vote.",
    AWAITED: "Start the other global hubs. If they run, `mpreg health` there shows why they do not join. If there are "
    "no more, correct `federation.seeds` and `federation.peers`, or set `federation.bootstrap_expect` to their number.",
    FULL: "Free space on the full disk. After any other error of the disk, run `mpreg backup` at that node, "
    "and restart it.",
    FORGETFUL: "Voters that lost their state get it from the others. If the pool has no quorum for over ten seconds, "
    "and no other voter can be brought back, run `mpreg recover` at a voter that kept its state.",
}
"""Remedy for voters that do not vote, by reason."""


def kind_of(finding: Finding) -> Kind:
    """Return the row of a finding's kind."""
    return KINDS.get(finding.kind, OWN_CHECK)


def finding_of(
    kind: str,
    where: str | Subject,
    since_ms: int,
    also: Iterable[Subject] = (),
    /,
    *,
    is_critical: bool = False,
    lacking: tuple[str, ...] = (),
    what: str | None = None,
    **values: object,
) -> Finding:
    """Build a finding about `where`, and `also` about other subjects.

    `values` fill the kind's text. A health check or a plugin brings its own text, as `what`.
    """
    row = KINDS.get(kind, OWN_CHECK)
    own, unseen = where if isinstance(where, Subject) else Subject(row.about, where), ""
    if what is None:
        what = row.text.format(where=own.name, **values)
        unseen = shortened(row.unseen.format(where=own.name, what=what, **values))
    about = tuple(dict.fromkeys((own, *(it for it in also if len(it.name) <= NAME_CHARACTERS_MAX))))[:SUBJECTS_MAX]
    return Finding(
        kind, own.name, shortened(what), since_ms, is_critical, lacking=lacking, subjects=about, unseen=unseen
    )
