"""The tour: what a newcomer should see a federation do, step by step, each measured and each able to fail."""

import math
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from time import perf_counter
from typing import Literal

import anyio

from mpreg.demo.fleet import Fleet
from mpreg.demo.shape import Place
from mpreg_core import MemberView, MpregError, NodeId, Request, RequestError
from mpreg_core.api.messages import Json

State = Literal["waits", "runs", "held", "skipped", "failed"]
PAUSE_S = 0.6
"""Between steps, so that a person can follow."""

POLL_S = 0.01
STEP_S = 0.3
"""Average duration of a step."""


class NotHeldError(Exception):
    """A step did not show what it should; the text says what was seen instead."""


class SkipStepError(Exception):
    """The shape lacks what the step needs; the text says what."""


@dataclass(eq=False)
class Step:
    """One step: `play` gives what it measured, within `within_s` seconds or it has failed."""

    name: str
    shows: str
    play: Callable[[], Awaitable[str]]
    within_s: float
    state: State = "waits"
    seen: str = ""


class Tour:
    """The steps over a fleet whose first start began at `begun_s` (of `perf_counter`)."""

    def __init__(self, fleet: Fleet, begun_s: float) -> None:
        self._fleet = fleet
        self._begun_s = begun_s
        shape = fleet.shape
        leaves = shape.of("cluster")
        self._here, self._there = leaves[0], leaves[-1]
        self._awaited = ""  # what the running step waits for
        self.steps: Sequence[Step] = (
            Step("formation", "every node joins its pools", self._formation, 30),
            Step("discovery", "a service is discovered across regions", self._discovery, 15),
            Step("request", "a request crosses regions", self._request, 15),
            Step("state", "a write replicates to every node", self._state, 15),
            Step("proposal", "the hubs commit a value by quorum", self._proposal, 15),
            Step("gossip", "a test message reaches a pool", self._gossip, 15),
            Step("hub loss", "a hub dies, its child fails over", self._hub_loss, 60),
            Step("failback", "the hub returns, its child fails back", self._hub_back, 60),
        )

    @property
    def failed(self) -> Step | None:
        """The step that did not hold."""
        return next((step for step in self.steps if step.state == "failed"), None)

    async def play(self, on_change: Callable[[Step], None], end_s: float = math.inf) -> None:
        """Play the steps in order, up to the first that fails. The pauses shrink if the tour is late for `end_s`."""
        for later, step in zip(reversed(range(len(self.steps))), self.steps, strict=True):
            step.state = "runs"
            on_change(step)
            step.state = await self._play(step)
            on_change(step)
            if self.failed is not None:
                return
            left_s = end_s - perf_counter() - later * STEP_S
            await anyio.sleep(max(0.0, min(PAUSE_S, left_s / (later + 1))))

    async def _play(self, step: Step) -> State:
        try:
            with anyio.move_on_after(step.within_s):
                step.seen = await step.play()
                return "held"
            step.seen = f"timed out after {step.within_s:g} s, waiting for {self._awaited}"
        except SkipStepError as reason:
            step.seen = f"skipped: {reason}"
            return "skipped"
        except NotHeldError as error:
            step.seen = str(error)
        except (MpregError, LookupError, TimeoutError) as error:
            step.seen = f"while waiting for {self._awaited}: {error}"
        return "failed"

    async def _until(self, awaited: str, condition: Callable[[], bool]) -> None:
        self._awaited = awaited
        while not condition():
            await anyio.sleep(POLL_S)

    async def _until_all(self, awaited: str, missing: Callable[[], Sequence[str]]) -> None:
        while names := missing():
            self._awaited = f"{', '.join(names)} {awaited}"
            await anyio.sleep(POLL_S)

    # the steps

    async def _formation(self) -> str:
        fleet = self._fleet
        await self._until_all("to be ready", fleet.unsettled)
        seconds = perf_counter() - self._begun_s
        return f"all {len(fleet.running)} nodes joined in {seconds:.2f} s"

    async def _discovery(self) -> str:
        fleet, here, there = self._fleet, self._here, self._there
        begun = perf_counter()

        async def price(request: Request) -> Json:
            return {"price": 42, "asked_by": request.caller}

        self._awaited = f"{here.id} to find the service `prices` of {there.id}"
        await fleet.serve(there.id, "prices", price)
        while not (found := await fleet[here.id].discover("prices", near=here.coordinates)):
            await anyio.sleep(POLL_S)
        return f"{here.id} found `prices` at {found[0].hub} after {_ms(begun)}"

    async def _request(self) -> str:
        self._awaited = f"a reply from {self._there.id}"
        reply = await self._fleet[self._here.id].request("prices", {"item": "tea"}, timeout=5.0, idempotent=True)
        if reply.served_by != self._there.id:
            raise NotHeldError(f"{reply.served_by} answered, not {self._there.id}")
        hops = len(reply.path) - 1
        return f"{self._there.id} answered in {reply.seconds * 1000:.1f} ms, {hops} hops from {self._here.id}"

    async def _state(self) -> str:
        fleet = self._fleet
        begun = perf_counter()
        self._awaited = f"a write at {self._here.id}"
        await fleet[self._here.id].state.put("demo/color", "green", scope="federation")
        await self._until_all(
            "to have the value", lambda: [place.id for place, _ in fleet.running if self._reads(place.id) != "green"]
        )
        return f"a value from {self._here.id} was on all {len(fleet.running)} nodes after {_ms(begun)}"

    def _reads(self, node: NodeId) -> object:
        entries = self._fleet[node].state.list("demo/color", scope="federation")[0]
        return entries[0].value if entries else None

    async def _proposal(self) -> str:
        hub = self._fleet.shape.region_names[0]
        begun = perf_counter()
        self._awaited = f"the votes on a proposal of {hub}"
        made = await self._fleet[hub].propose("demo/max_load", 0.8, scope="federation", timeout=10.0)
        if made.status != "committed":
            raise NotHeldError(f"the proposal ended as {made.status}, votes {made.votes}")
        yes = sum(made.votes.values())
        if not made.votes:  # the engine keeps a log, on whose entries nobody votes
            return f"committed in {_ms(begun)}: replicated on at least {made.needed} of {made.voters} voters"
        return f"committed in {_ms(begun)} with {yes} votes of {made.voters} voters (quorum {made.needed})"

    async def _gossip(self) -> str:
        self._awaited = "the members to confirm a test message"
        answer = await self._fleet[self._fleet.shape.region_names[0]].gossip_test(timeout=5.0)
        assert isinstance(answer, dict)
        reached, of, seconds = answer["reached"], answer["of"], answer["seconds"]
        if reached != of:
            raise NotHeldError(f"{reached} of {of} members had it after {seconds:.2f} s")
        return f"a test message reached {reached} of {of} members in {float(str(seconds)) * 1000:.1f} ms"

    @property
    def _victim(self) -> Place:
        """Return the hub to kill: the first region's last local hub, if its child can fail over to another."""
        hubs = self._fleet.shape.of("local", self._fleet.shape.region_names[0])
        if len(hubs) < 2:
            raise SkipStepError("needs two local hubs in a region, like 1x1x2")
        return hubs[-1]

    async def _hub_loss(self) -> str:
        fleet, lost = self._fleet, self._victim
        assert lost.parent is not None
        child_id = f"{lost.id}-app"
        above, child = fleet[lost.parent], fleet[child_id]
        begun = perf_counter()
        self._awaited = f"{lost.id} to stop"
        await fleet.kill(lost.id)
        await self._until(
            f"{lost.parent} to declare {lost.id} failed", lambda: _status(above.members(), lost.id) == "failed"
        )
        await self._until(
            f"{child_id} to attach to another hub",
            lambda: child.status().parent_hub not in (None, lost.id) and child.ready(),
        )
        moved, home = _ms(begun), child.status().parent_hub
        await self._answered(child_id)
        return f"{lost.id} killed; its child failed over to {home} in {moved}"

    async def _hub_back(self) -> str:
        fleet, lost = self._fleet, self._victim
        assert lost.parent is not None
        above, child = fleet[lost.parent], fleet[f"{lost.id}-app"]
        before = _incarnation(above.members(), lost.id)
        begun = perf_counter()
        self._awaited = f"{lost.id} to start"
        await fleet.start(lost.id)
        await self._until(f"{lost.parent} to see {lost.id} alive", lambda: _status(above.members(), lost.id) == "alive")
        now = _incarnation(above.members(), lost.id)
        if now <= before:
            raise NotHeldError(f"{lost.id} restarted with incarnation {now}, previously {before}")
        await self._until(f"{lost.id}-app to return to {lost.id}", lambda: child.status().parent_hub == lost.id)
        await self._until_all("to be ready", fleet.unsettled)
        return f"{lost.id} restarted; {lost.id}-app failed back after {_ms(begun)}"

    async def _answered(self, node: NodeId) -> None:
        """Ask the node from far away until it answers."""
        asker = self._there if self._there.id != node else self._here
        self._awaited = f"a reply from {node} to {asker.id}"
        while True:
            try:
                await self._fleet[asker.id].request("mpreg.echo", 1, target=node, timeout=2.0, idempotent=True)
            except RequestError:
                await anyio.sleep(0.05)
            else:
                return


def _ms(begun_s: float) -> str:
    seconds = perf_counter() - begun_s
    return f"{seconds * 1000:.0f} ms" if seconds < 1 else f"{seconds:.2f} s"


def _status(members: Sequence[MemberView], node: NodeId) -> str:
    return next((view.member.status for view in members if view.member.id == node), "unknown")


def _incarnation(members: Sequence[MemberView], node: NodeId) -> int:
    return next((view.member.incarnation for view in members if view.member.id == node), 0)
