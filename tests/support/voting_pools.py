"""A simulated pool of global hubs that all vote, for tests of what happens to its voters."""

from collections.abc import Callable, Iterable
from dataclasses import replace
from functools import cache
from string import ascii_lowercase
from typing import Any

from mpreg_core import NS_PER_S, Json
from mpreg_node.assembly import parts_of
from mpreg_node.config.load import read_config
from mpreg_node.features.state.decisions import ReadReady
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.plugins.discovery import load_plugins
from mpreg_node.plugins.resolve import resolve
from mpreg_testkit import Fleet
from mpreg_testkit.sim.fleet import region_name
from mpreg_testkit.sim.world import address_of

ENGINES = ("quorum", "raft")
NO_ANSWER = "no answer"
WITHIN_S = 10

_plugins = cache(load_plugins)


class VotingPool:
    """A pool that has formed. Each hub has a one-letter name, and all others as its seeds.

    `regions` has x, y or z for the region of each hub, in the order of the alphabet. The other hubs share one.
    """

    def __init__(self, engine: str, names: str = "abc", *, seed: int = 1, regions: str = "", **options: Json) -> None:
        config, problems = read_config(
            data={"tiers": {"global": {"consensus": {"strategy": engine, **options}}}}, env={}
        )
        assert not problems
        self.fleet = Fleet(parts_of(resolve(config, _plugins(), ())), seed)
        self.world = self.fleet.world
        self._names = names
        self._regions = dict(zip(ascii_lowercase, regions, strict=False))
        for name in names:
            self.add(name)
        assert regions or self.settles(names, 70)
        self.world.run(12)

    def add(self, name: str) -> None:
        others = [each for each in self._names if each != name]
        region = region_name("xyz".index(self._regions[name])) if name in self._regions else "eu-west"
        node = self.fleet.add(name, "global", region, None, seed_hub=next(iter(self.fleet.alive()), None))
        node.settings = replace(node.settings, seeds=tuple(map(address_of, others)))

    def stop(self, *names: str) -> None:
        """Have hubs leave the pool for good."""
        for name in names:
            self.world.leave(name)
        self.world.run_until(lambda: not any(self.world.nodes[name].alive for name in names), WITHIN_S)

    def shut_down(self, *names: str) -> None:
        """As SIGTERM does: they drain first."""
        for node in map(self.world.nodes.get, names):
            self.world._do(node, node.core.drain(self.world.now_ns))
        self.world.run(0.01)
        self.stop(*names)

    def stack(self, at: str) -> PoolStack:
        return self.world.nodes[at].core.state.stacks["global"]

    def voters(self, at: str) -> str:
        return "".join(self.stack(at).counted())

    def settles(self, voters: Iterable[str], within_s: float = WITHIN_S) -> bool:
        """True once all hubs that run count these voters, and none lacks its state."""

        def is_so() -> bool:
            running = self.fleet.alive()
            return all(self.voters(at) == "".join(voters) and not self.stack(at).forgetful() for at in running)

        return self.world.run_until(is_so, within_s) < within_s

    def writes(self, at: str, key: str, value: Json) -> bool:
        made = self._ask(at, lambda core, to: core.decisions.propose(to, "federation", key, value, WITHIN_S * NS_PER_S))
        return bool(getattr(made, "applied", False))

    def reads(self, at: str, key: str) -> Json:
        """The result of a linearizable read, or `NO_ANSWER`."""
        if self._ask(at, lambda core, to: core.decisions.read(to, "federation", WITHIN_S * NS_PER_S)) != ReadReady():
            return NO_ANSWER
        return self.fleet.values(key)[at]

    def _ask(self, at: str, act: Callable[[Any, Any], object]) -> object:
        token, results = self.world.ask(at, act), self.world.nodes[at].results
        self.world.run_until(lambda: token in results, WITHIN_S + 2)
        return results.get(token)
