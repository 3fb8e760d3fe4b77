"""Plays the steps of a round, and keeps what they have broken until it is mended."""

from collections.abc import Callable, Collection, Generator
from dataclasses import dataclass, field
from functools import partial
from math import inf
from random import Random
from typing import TYPE_CHECKING

from swarm.federation import Federation, Host, NodeHost

if TYPE_CHECKING:
    from swarm.plan import Step

Script = Generator[float | Callable[[], object]]
"""A step under way. It yields seconds to wait, or a condition to wait for."""

LOOK_S = 0.002
AFTERMATH_S = 15.0
"""Time after a disturbance in which operations may still suffer from it."""


@dataclass(eq=False)
class Disturbance:
    """`is_fatal` if the victim's process has died without a word, so that `doctor` must name it.

    `lives` has the life of each hub that was running when it began.
    """

    victim: Host
    mend: Callable[[], object]
    is_fatal: bool = False
    lives: dict[Host, int] = field(default_factory=dict)

    def is_remembered_by(self, hub: NodeHost) -> bool:
        """A restarted hub knows its voters, but no other member that has failed before."""
        return self.lives.get(hub) == hub.life or self.victim.name in hub.voters()


class Trouble:
    """The disturbances of a run, and what the checks must know of them.

    `lost_data` is true once a disk has lost something, and `wrong_clocks` once a clock was set. Before `cut_until_s`,
    connections may still be dropped in silence. `removed` are the nodes that an operator has forced to leave.
    """

    def __init__(self, federation: Federation, note: Callable[[str], None]) -> None:
        self.federation, self.note = federation, note
        self.active: list[Disturbance] = []
        self.lost_data = self.lost_registrations = self.wrong_clocks = False
        self.cut_until_s = 0.0
        self.removed: set[str] = set()
        self.damaged: NodeHost | None = None
        self._mended_s = -inf
        self._round: object = None
        self._only: Step | None = None

    def is_calm_since(self, at_s: float) -> bool:
        """True if nothing but distance, packet loss and load has bothered any operation since then."""
        return not self.active and max(self._mended_s, self.cut_until_s or -inf) + AFTERMATH_S < at_s

    def begin(self, victim: Host, what: str, mend: Callable[[], object], *, is_fatal: bool = False) -> Disturbance:
        self.note(f"{victim.name} {what}")
        lives = {hub: hub.life for hub in self.federation.hubs if hub.is_alive}
        self.active.append(Disturbance(victim, mend, is_fatal, lives))
        return self.active[-1]

    def end(self, disturbance: Disturbance) -> None:
        if disturbance in self.active:
            self.active.remove(disturbance)
            self.note(f"{disturbance.victim.name} is mended")
            self._mended_s = self.federation.now_s
            disturbance.mend()

    def lasting(self, step: Step, victim: Host, what: str, mend: Callable[[], object], **how: bool) -> Script:
        """A disturbance for the step's time."""
        disturbance = self.begin(victim, what, mend, **how)
        yield step.for_s
        self.end(disturbance)

    def mend(self, but: Collection[Host] = ()) -> None:
        for disturbance in [each for each in self.active if each.victim not in but]:
            self.end(disturbance)

    def hub(self, rng: Random) -> NodeHost:
        """Any hub, but more often one that decides."""
        return rng.choice([*self.federation.deciders * 2, *self.federation.hubs])

    def host(self, rng: Random) -> Host:
        """A hub, or sometimes a client of the workload."""
        clients = [each for each in self.federation.clients if each.program is not None]
        return rng.choice(clients) if rng.random() < 0.2 else self.hub(rng)

    def witnessed(self, step: Step, script: Script) -> Script:
        """Play a loss that only the victim's peers can notice: they are up and connected, and the other steps wait."""
        federation = self.federation
        self.mend()
        self._only = step
        try:
            yield lambda: all(hub.is_running for hub in federation.hubs) and federation.now_s > self.cut_until_s
            yield 2
            yield from script
            yield 4
        finally:
            self._only = None

    def emptying(self, step: Step, hub: NodeHost, script: Script) -> Script:
        """Play a script that empties a disk. Without `bootstrap_expect`, a pool's own hub relies on its peers then."""
        first, *others = self.federation.deciders
        bootstraps = hub is first and all(other.tier != "global" for other in others)
        return self.witnessed(step, script) if bootstraps and self.may_lose_disk else script

    def take_disk(self, hub: NodeHost) -> bool:
        """May a hub lose what its disk has? One may in each round, if it is not the only voter: it is `damaged`."""
        if not self.may_lose_disk or hub.voters() == {hub.name}:
            return False
        self.damaged, self.lost_data = hub, True
        return True

    @property
    def may_lose_disk(self) -> bool:
        return self.damaged is None and len(self.federation.deciders) >= 3

    def play(self, scripts: list[tuple[Step, Callable[..., Script]]], for_s: float) -> None:
        """Let the time of a round pass. Scripts end with it, and what they have broken stays."""
        world = self.federation.world
        self._round = this = object()
        self.damaged = None

        def go_on(step: Step, script: Script, condition: Callable[[], object] | None = None) -> None:
            if self._round is not this:
                return
            if self._only not in (None, step) or (condition is not None and not condition()):
                world.later(LOOK_S, lambda: go_on(step, script, condition))
            elif callable(wait := next(script, None)):
                go_on(step, script, wait)
            elif wait is not None:
                world.later(wait, lambda: go_on(step, script))

        begun = [(step, play(self, step, Random(f"{world.seed}/{step.name}"))) for step, play in scripts]
        for step, script in begun:
            world.later(step.at_s, partial(go_on, step, script))
        world.run(for_s)
        for _, script in begun:
            script.close()
        self._round = None
