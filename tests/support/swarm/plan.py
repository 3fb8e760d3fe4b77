"""What a seed draws. Each choice has a random stream of its own, so a new choice leaves the others of a seed alone."""

from collections.abc import Collection
from dataclasses import dataclass, replace
from random import Random
from typing import Any

from swarm.chance import log_uniform
from swarm.faults import FAULTS
from swarm.operations import OPERATIONS
from swarm.workloads import WORKLOADS

ENGINES = ("quorum", "raft")
LAYOUTS = ("hubs:1", "hubs:3", "hubs:3", "hubs:3", "hubs:5", "region:2", "region:2", "region:3", "planet:2")
"""Global hubs alone; a region with so many local hubs, and the scope `region`; so many regions with a hub each."""

FOR_A_DAY = ("hubs:1", "hubs:3")
"""The layouts that are small enough to idle for a day. Even that can take an hour."""

DAY_S = 86_400

TROUBLE_S = 20.0

STRATEGIES = {"membership": ("swim", "phi"), "gossip": ("hybrid", "plumtree"), "routing": ("hub", "graph")}

SETTINGS: dict[str, tuple[Any, ...]] = {
    "network.connection_pooling": (False,),
    "network.connection_timeout": (3, 10),
    "network.shortcuts": (False,),
    "node.drain_timeout": (1, 5),
    "node.goes_home": (False,),
    "hubs.detects_congestion": (False,),
    "memory.max_consensus_proposals": (32, 64),
    "memory.max_gossip_messages": (16, 256),
    "memory.max_graph_cache_size": (1, 4),
    "monitoring.health_check_interval": (1, 300),
    "plugins.options.queues.max_jobs": (10, 50),
    "plugins.options.queues.max_age": (15, 60),
    "quorum.threshold": (0.5, 0.66),
    "quorum.proposal_timeout": (3, 30),
    "quorum.voters_max": (3,),
    "quorum.retry_interval": (0.1, 1),
    "quorum.max_proposals": (8, 24),
    "raft.max_proposals": (8, 24),
    "raft.election_timeout": (1, 2),
    "raft.lease_reads": (True,),
    "raft.voters_max": (3,),
    "raft.snapshot_after": (16, 64),
    "swim.probe_interval": (0.6, 2),
    "swim.indirect_checks": (0, 1),
    "swim.suspicion_mult": (2, 6),
    "phi.threshold": (4, 12),
    "hybrid.fanout": (1, 8),
    "hybrid.interval": (0.2, 2),
    "hybrid.max_message_size": (2048,),
    "hybrid.compression_enabled": (False,),
    "hybrid.batch_size": (1, 100),
    "plumtree.links": (2,),
    "plumtree.max_message_size": (2048,),
    "hub.eject_after": (1,),
    "graph.settle_time": (0,),
}
"""Other values for documented settings. One that begins with a strategy is an option of that strategy."""

LIMITS: dict[str, tuple[int, ...]] = {
    "STATE_HISTORY_MAX": (4, 64),
    "JOURNAL_SEGMENT_BYTES": (2048, 65_536),
    "RECENT_MESSAGES_MAX": (4,),
    "SHORTCUTS_MAX": (1,),
    "FLOWS_MAX": (2,),
    "HUBS_REMEMBERED_MAX": (4,),
    "FAILED_REMEMBERED_MAX": (2,),
    "PATH_TESTS_MAX": (1,),
}
"""Small values for names of `mpreg_core.limits`."""

DISTANCE = {
    "large_state": 0.2,  # the run begins with megabytes of keys
    "firewalled_hub": 0.2,  # it begins beside a hub which nobody can connect to
    "late_hub": 0.4,  # it ends with a hub that joins over a thin link
    "small_keys": 0.4,  # that hub gets thousands of small keys, and not a few large ones
    "interrupted_join": 0.4,  # without a late hub, it ends with the check of `interrupted_join.py`
    "missed_restore": 0.6,  # without either, it ends with the check of `missed_restore.py`
    "two_restores": 0.6,  # if it restores a backup, it first has the check of `two_restores.py`
    "order": 0.4,  # the check of `order.py`
    "contention": 0.4,  # the check of `contention.py`
    "unconfigured": 0.7,  # if it has no other settings, its hubs also have no id, directory or `bootstrap_expect`
    "apart": 0.4,  # its hubs start on two sides of a partition
}
"""The share of runs with each of these."""


@dataclass(frozen=True)
class Step:
    """A fault or an operation. It begins `at_s` into a round, and draws its victim and the rest from `name`."""

    kind: str
    name: str
    round: int
    at_s: float
    for_s: float


@dataclass(frozen=True)
class Plan:
    """All of a run. `far_s` is the delay of one client's link, and `idle_s` a time without work before the checks."""

    seed: int
    engine: str
    layout: str
    strategies: dict[str, str]
    loss: float
    far_s: float
    sync_s: float
    rounds: int
    idle_s: float
    settings: dict[str, Any]
    limits: dict[str, int]
    workloads: tuple[str, ...]
    steps: tuple[Step, ...]
    has_domains: bool = False
    """The pool that decides has three failure domains: a planet has a third region, and a region has zones."""
    has_slow_pool: bool = False
    """The run ends with a lease beside slow disks or an import."""
    distance: tuple[str, ...] = ()
    """Names of `DISTANCE`."""

    @property
    def has_pods(self) -> bool:
        return not self.layout.startswith("hubs") and any(step.kind == "pods" for step in self.steps)

    @property
    def has_roles(self) -> bool:
        """True if clients show tokens, and have roles with grants."""
        return not {"teams", "lost_grants", "security", "claims"}.isdisjoint(self.workloads)

    @property
    def has_owners(self) -> bool:
        """True if nodes of the tier `cluster` own registrations."""
        return not self.layout.startswith("hubs") and "owned_services" in self.workloads

    @property
    def parts(self) -> list[str]:
        """The names of all that shrinking may leave out."""
        flags = ["domains"] * self.has_domains + ["slow_pool"] * self.has_slow_pool + [*self.distance]
        return [*(step.name for step in self.steps), *self.workloads, *self.settings, *self.limits, *flags]

    def keeping(self, parts: Collection[str]) -> Plan:
        return replace(
            self,
            settings={name: value for name, value in self.settings.items() if name in parts},
            limits={name: value for name, value in self.limits.items() if name in parts},
            workloads=tuple(name for name in self.workloads if name in parts),
            steps=tuple(step for step in self.steps if step.name in parts),
            has_domains=self.has_domains and "domains" in parts,
            has_slow_pool=self.has_slow_pool and "slow_pool" in parts,
            distance=tuple(name for name in self.distance if name in parts),
        )


def draw(seed: int, engine: str = "") -> Plan:
    """The plan of a seed. Without an `engine`, even seeds run `quorum`, and odd ones `raft`."""

    def stream(name: str) -> Random:
        return Random(f"{seed}/plan/{name}")

    def some(group: str, names: Collection[str], *shares: float) -> list[str]:
        share = stream(group).choice(shares)
        return [name for name in names if stream(f"{group}/{name}").random() < share]

    engine, rounds = engine or ENGINES[seed % 2], stream("rounds").choice((1, 1, 2))
    layout = stream("layout").choice(LAYOUTS)
    strategies = {family: stream(family).choices(names, (3, 1))[0] for family, names in STRATEGIES.items()}
    unused = {*ENGINES, *(name for names in STRATEGIES.values() for name in names)} - {engine, *strategies.values()}
    settings = [name for name in some("settings", SETTINGS, 0, 0.15, 0.4) if name.partition(".")[0] not in unused]
    if layout.startswith("planet") and "network.connection_pooling" in settings:
        # The manual wants it above a round trip, which then includes two handshakes across an ocean.
        settings = [name for name in settings if name != "quorum.retry_interval"]
    steps = []
    for kind in (*some("faults", FAULTS, 0, 0.15, 0.3, 0.6), *some("operations", OPERATIONS, 0, 0.2, 0.5)):
        rng = stream(f"steps/{kind}")
        for number in range(1, 1 + rng.randint(1, 3 * rounds)):  # near a few moments, so that steps overlap
            moment = rng.randrange(3 * rounds)
            at_s = stream(f"moment/{moment}").uniform(0, TROUBLE_S - 5) + log_uniform(rng, 0.01, 5)
            steps.append(Step(kind, f"{kind}-{number}", moment % rounds, at_s, log_uniform(rng, 0.3, 30)))
    if any(step.kind in OPERATIONS for step in steps) and (rng := stream("slow machines")).random() < 0.5:
        # Operations change the voters. A fault that waits for that, but begins at a random time, mostly misses it.
        steps.append(Step("pause_at_change", "slow_machines", rng.randrange(rounds), 0, log_uniform(rng, 1, 4)))
    has_slow_pool = stream("slow pool").random() < 0.3
    copies = ("late_hub", "interrupted_join", "missed_restore")
    shares = DISTANCE | dict.fromkeys(copies * has_slow_pool, 0)  # a copy of the import takes minutes
    shares |= {"unconfigured": 0} if settings else {}
    return Plan(
        seed=seed,
        engine=engine,
        layout=layout,
        strategies=strategies,
        loss=stream("loss").choice((0, 0, 0.005, 0.02)),
        far_s=stream("far").choice((0, 0.02, 0.15)),
        sync_s=stream("sync").choice((0.000_3, 0.003, 0.02)),
        rounds=rounds,
        idle_s=stream("idle").choices((0, 700, DAY_S if layout in FOR_A_DAY else 0), (480, 19, 1))[0],
        settings={name: stream(name).choice(SETTINGS[name]) for name in settings},
        limits={name: stream(name).choice(LIMITS[name]) for name in some("limits", LIMITS, 0, 0.3, 0.7)},
        workloads=tuple(some("workloads", WORKLOADS, 0.2, 0.4, 0.7)),
        steps=tuple(sorted(steps, key=lambda step: (step.round, step.at_s))),
        has_domains=layout in ("planet:2", "region:3") and stream("domains").random() < 0.5,
        has_slow_pool=has_slow_pool,
        distance=tuple(name for name, share in shares.items() if stream(name).random() < share),
    )


def calm(seed: int, engine: str, layout: str, settings: dict[str, Any]) -> Plan:
    """A plan without faults and workloads, on the default strategies, for a test with a scenario of its own."""
    defaults = {family: names[0] for family, names in STRATEGIES.items()}
    return Plan(seed, engine, layout, defaults, 0, 0, 0.000_3, 0, 0, settings, {}, (), ())
