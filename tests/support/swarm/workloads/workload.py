"""The base of all workloads."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from itertools import count
from random import Random
from typing import Any

import anyio

from mpreg_core import InvalidInputError, MpregError, Principal
from swarm.chance import impatiently, log_uniform
from swarm.federation import Host, Violation
from swarm.slots import miscounts
from swarm.trouble import Trouble


@dataclass
class Outcome:
    """How an operation ended. If it is not `is_done` and has no `error`, its caller gave up or died."""

    is_done: bool = False
    result: Any = None
    error: MpregError | None = None

    @property
    def is_void(self) -> bool:
        """True if it certainly took no effect."""
        return self.error is not None and self.error.definite


class Workload:
    """One instance serves all programs of a run, so it sees the whole history. `rng` draws for the whole run."""

    runs_in_pods = False

    def __init__(self, name: str, trouble: Trouble) -> None:
        self.name, self.trouble, self.federation = name, trouble, trouble.federation
        self.scope = self.federation.scope
        self.rng = Random(f"{self.federation.plan.seed}/{name}")
        self.numbers = count(1)
        self.prepare()

    def prepare(self) -> None:
        """Draw what holds for the whole run."""

    def set_up(self) -> None:
        """Act on the federation once it has formed, before any fault."""

    async def run(self, host: Host, rng: Random) -> None:
        """A program's part, until the rounds are over."""
        while not self.federation.is_over:
            if self.federation.is_busy:
                await self.act(host, rng)
            await anyio.sleep(log_uniform(rng, 0.05, 3))

    async def act(self, host: Host, rng: Random) -> None:
        """One operation."""
        raise NotImplementedError

    async def check(self, client: Any) -> None:
        """Check the end state. All is mended, and the programs have been idle for a while."""

    @property
    def now_s(self) -> float:
        return self.federation.now_s

    def require(self, holds: object, text: str) -> None:
        if not holds:
            self.federation.fail(Violation(self.name, text))

    def check_slots(self) -> None:
        for hub in self.federation.hubs:
            if hub.is_running:
                self.require(not (found := hub.look(miscounts)), f"at {hub.name}: {found}")

    def identity_of(self, host: Host) -> Principal | None:
        """What receivers must see of a program."""
        is_verified = self.federation.plan.has_roles and host in self.federation.clients
        return Principal(host.name, ("program",)) if is_verified else None

    async def attempt(self, rng: Random, operation: Callable[[], Awaitable[Any]], outcome: Any = None) -> Outcome:
        """Run an operation that may fail, or be cancelled. An `outcome` that is passed in is filled in."""
        outcome = outcome or Outcome()
        with impatiently(rng):
            try:
                outcome.result, outcome.is_done = await operation(), True
            except InvalidInputError:
                raise
            except MpregError as error:
                outcome.error = error
        return outcome
