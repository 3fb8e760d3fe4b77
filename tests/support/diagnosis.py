"""The rule of health: if an operation fails or is wrong for 10 s, `doctor` at the nodes concerned names the cause.

`Trial` checks it in the simulator. The chaos tests check it between processes, with the same `CAUSES`.
"""

from dataclasses import dataclass, replace
from functools import partial
from random import Random

from mpreg_core.units import ns, seconds
from mpreg_node.api.views import NodeViews
from mpreg_node.api.vitals import observed_in
from mpreg_node.features.probes.health import assess
from mpreg_node.features.state.decisions import ReadReady
from mpreg_node.kernel.events import Examined
from mpreg_testkit import KINDS, Fleet, parse_faults
from mpreg_testkit.sim.faults import targets_of

RULE_S = 10.0
TIMEOUT_S = 5.0

DEAD = {"dead_node", "dead_hub", "lost_nodes", "unresponsive_node"}
CUT = DEAD | {"closed_port", "no_quorum", "membership_protocol", "hub"}
POOR = DEAD | {"closed_port", "udp_blocked", "membership_protocol"}

CAUSES = {
    **dict.fromkeys(("crash", "replace", "pause", "region-loss"), DEAD),
    **dict.fromkeys(("leave", "rolling-restart"), frozenset({"hub", "no_quorum", "draining"})),
    **dict.fromkeys(("partition", "block"), CUT),
    **dict.fromkeys(("link-loss", "slow", "loss", "burst", "delay", "jitter", "bandwidth"), POOR),
    **dict.fromkeys(("udp-block", "udp-block-in", "udp-block-out"), frozenset({"udp_blocked"})),
    **dict.fromkeys(("closed-gossip", "closed-consensus", "closed-routing"), frozenset({"closed_port"})),
    "closed-membership": DEAD | {"closed_port"},
    **dict.fromkeys(("disk-full", "disk-failing", "disk-slow"), frozenset({"storage"})),
    "clock-jump": {"wrong_clock"},
    **dict.fromkeys(("join-storm", "duplicate", "reorder", "disk-torn", "disk-forgets", "clock-drift"), frozenset()),
}
"""The kinds of findings that name a kind of fault. If there are none, no operation may fail for so long."""

IS_GUEST = "is only a guest there, until its hub"
"""A node that has lost its hub, for whatever reason, may be unable to decide in the pool of another one."""

HARSH = {
    "link-loss": (0.9, 1),
    "slow": (1, 2, 6),
    "loss": (0.5, 0.7, 0.9),
    "delay": (0.6, 1, 3),
    "jitter": (2, 4),
    "bandwidth": (2_000, 4_000),
    "disk-slow": (2, 4, 20),
    "clock-jump": (30, 172_800),
}
"""Amounts to draw from. With the usual ones, nothing fails."""


def names(kind, targets, findings):
    """True if one of the findings, each (kind, where, what), names the fault, and one of its nodes if it has any."""
    return any(
        (found in CAUSES[kind] or (CAUSES[kind] and IS_GUEST in what))
        and (not targets or where in targets or not {*targets}.isdisjoint(words(what)))
        for found, where, what in findings
    )


def words(text):
    return {word.strip(",;:()") for word in text.split()}


def health_of(world, name):
    """The report of `GET /health` at a simulated node."""
    node = world.nodes[name]
    observed = observed_in(node.core, NodeViews(node.core, "tcp").status(), node.core.state.now_ns)
    return assess(replace(observed, storage_error=node.disk.error if node.unwritten else ""))


def examine(world, name):
    """What a driver does every two seconds."""
    world.command(name, lambda core: core.state.emit(None, Examined(health_of(world, name))))


def doctor(world, name):
    """The findings of `mpreg doctor` at a simulated node, each (kind, where, what)."""
    examine(world, name)
    known = world.nodes[name].core.plugin_features["operations"].findings.known()
    return [(each.kind, each.where, each.what) for each in known]


@dataclass
class Series:
    """One operation that a client repeats. `failing_s` is when the first of the failures in a row began."""

    what: str
    nodes: tuple[str, ...]
    failing_s: float | None = None
    succeeded_s: float = 0.0

    def end(self, begun_s, is_right):
        if is_right:
            self.succeeded_s = max(self.succeeded_s, begun_s)
            self.failing_s = None
        elif self.failing_s is None and begun_s > self.succeeded_s:
            self.failing_s = begun_s


class Trial:
    """A fleet in which each node, each second, asks another one, decides, reads, and writes a value for all others."""

    def __init__(self, parts, seed, shape=(1, 2, 1, 2)):
        self.fleet = Fleet.of_shape(parts, *shape, seed=seed)
        self.world, self.nodes = self.fleet.world, list(self.fleet.regions)
        rng = Random(f"{seed}/clients")
        self.asks = {at: rng.choice([node for node in self.nodes if node != at]) for at in self.nodes}
        self.series = {}
        self.violations = []
        self.judged = 0
        self._ticks = 0
        self.world.run_until(self.fleet.is_whole, 30)
        assert self.fleet.is_whole()
        self.world.run(12)

    def running(self):
        nodes = self.world.nodes
        return [
            at for at in self.nodes if nodes[at].alive and not nodes[at].paused and not nodes[at].core.state.draining
        ]

    def fault(self, kind, for_s=25):
        """A fault that is harsh enough to make operations fail. A pair is a node and its hub, in any order."""
        rng, target = Random(f"{self.world.seed}/pair"), ""
        if KINDS[kind].wants == "pair":
            node = rng.choice(self.nodes[1:])
            target = ":" + ">".join(rng.sample([node, self.world.nodes[node].settings.home_hub], 2))
        amount = f"*{rng.choice(HARSH[kind])}" if kind in HARSH else ""
        (fault,) = parse_faults(f"{kind}{target}{amount}@0+{for_s}", self.fleet.regions, self.world.seed, for_s)
        return fault

    def findings(self):
        return {found for at in self.running() for found in doctor(self.world, at)}

    def suffer(self, fault):
        """Work through a fault, and note each operation that fails for long without a finding that names it."""
        kind, targets = KINDS[fault.kind], targets_of(fault, self.fleet.regions)
        kind.begin(self.world, fault, targets)
        for _ in range(int(fault.for_s)):
            self.work(1)
            self._judge(fault, targets)
        kind.end(self.world, fault, targets)

    def work(self, duration_s):
        for _ in range(duration_s):
            self._ticks += 1
            running = self.running()
            self.series = {key: each for key, each in self.series.items() if self._is_meant(each, running)}
            for number, at in enumerate(running):
                self._operate(at, running)
                if (self._ticks + number) % 2:
                    examine(self.world, at)
            self.world.run(1)
            for node in self.world.nodes.values():
                node.events.clear()

    def _is_meant(self, series, running):
        """A client ends with its node. Nobody expects an answer of a node that has said good-bye."""
        return series.nodes[0] in running and self.world.nodes[series.nodes[-1]].core.state.phase != "stopped"

    def _operate(self, at, running):
        to, timeout_ns, key = self.asks[at], ns(TIMEOUT_S), f"of-{at}"
        asked, decided = self._begin("a request", at, to), self._begin("a decision", at)
        read = self._begin("a linearizable read", at)

        def act(core):
            core.requests.ask(lambda it: asked(not it.reply.code), "mpreg.echo", b"1", timeout_ns, node=to)
            core.decisions.propose(lambda it: decided(getattr(it, "applied", False)), "pool", key, 1, timeout_ns)
            core.decisions.read(lambda it: read(isinstance(it, ReadReady)), "pool", timeout_ns)
            core.replication.put(key, self._ticks, "federation", None, None)

        if self.world.nodes[at].core.state.own_pool() is not None:
            self.world.command(at, act)
            if to in running:
                self.world.later(
                    TIMEOUT_S, partial(self._compare, to, key, self._ticks, self._begin("a value", at, to))
                )
        if to not in running:
            self.series.pop(("a value", at), None)

    def _compare(self, at, key, written, end):
        end((self.fleet.values(key).get(at) or 0) >= written)

    def _begin(self, what, *nodes):
        series = self.series.setdefault((what, nodes[0]), Series(f"{what} at {' to '.join(nodes)}", nodes))
        return partial(series.end, seconds(self.world.now_ns))

    def _judge(self, fault, targets):
        """The time counts from the beginning of the first operation that failed."""
        now_s, running = seconds(self.world.now_ns), self.running()
        for series in self.series.values():
            if series.failing_s is not None and now_s - series.failing_s >= RULE_S and series.nodes[0] in running:
                self.judged += 1
                found = [each for at in series.nodes if at in running for each in doctor(self.world, at)]
                if not names(fault.kind, targets, found):
                    told = sorted({(kind, where) for kind, where, _ in found})
                    self.violations.append(f"{fault}: {series.what} fails for {now_s - series.failing_s:.0f} s: {told}")

    def recovers(self, within_s):
        """True if all findings end."""
        for _ in range(0, within_s, 2):
            self.world.run(2)
            if not self.findings():
                return True
        return False
