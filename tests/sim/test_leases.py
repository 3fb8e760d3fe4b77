"""Locks of programs, whatever fails: hubs crash, freeze and are cut off, answers are lost, programs freeze."""

import asyncio
import random
from random import Random
from types import SimpleNamespace

import anyio
import pytest
from programs_in_time import Keepers, Loop, SimKeys
from seeds import seeds

from mpreg_client.federation import Federation
from mpreg_client.locks import barriers, leases
from mpreg_core.errors import MpregError
from mpreg_core.units import NEVER_NS
from mpreg_node.features.locks.leases import LockLeases

pytestmark = [pytest.mark.usefixtures("replays"), pytest.mark.slow]

HUBS = ["r-us", *(f"l-us-{number}" for number in range(1, 5))]
POOL, PROGRAMS, TTL_S, TICK_S = "regional:us", 4, 5.0, 0.02
TROUBLED_S, CALM_S = 60, 25
PLACES, MEMBERS, KEY_S = 2, 3, 17
AWAY_S = 8
"""So long a hub is away at most."""

TURN_S = 20
"""So long a program waits at a barrier at most."""


@pytest.fixture(autouse=True)
def _by_seed(monkeypatch):
    """All chance comes from the seed, and no value is longer at another time of the day."""
    for module in (barriers, leases):
        monkeypatch.setattr(module, "token_hex", lambda size: f"{random.getrandbits(8 * size):0{2 * size}x}")
    monkeypatch.setattr(leases, "time", SimpleNamespace(time=lambda: 1.5))


class Vault:
    """What the lock protects. It refuses a token that is lower than one that it has seen."""

    def __init__(self):
        self.taken, self.owners = [0], {}

    def refuses(self, token):
        return token < self.taken[-1]

    def write(self, token, who):
        if self.refuses(token):
            return
        self.taken.append(token)
        assert self.owners.setdefault(token, who) == who, f"{who} and {self.owners[token]} have the token {token}"


class Program(Federation):
    """Takes the lock again and again. `turns` has for each time: begin, end, the token, and if it froze meanwhile."""

    propose = fetch_members = discover = register = deregister = heartbeat = maintenance = catalog = _report_load = None

    def __init__(self, name, world, vault, seed):
        self.name, self.world, self.vault, self.rng = name, world, vault, Random(f"{seed}/{name}")
        self.loop = Loop(world, self.rng.uniform(-2e-4, 2e-4))
        self.keys = SimKeys(world, HUBS, POOL, Random(f"{seed}/{name}/hub"))
        self.turns, self.frozen_until_s, self.froze = [], 0.0, False
        self.task = self.loop.create_task(self.run())

    @property
    def state(self):
        return self.keys

    def now_s(self):
        return self.world.now_ns / 1e9

    async def run(self):
        while True:
            try:
                async with self.lock("vault", ttl=TTL_S, scope="region") as lock:
                    await self.work(lock)
            except MpregError:
                pass
            await anyio.sleep(self.rng.uniform(0, 0.5))

    async def work(self, lock):
        begun, self.froze = self.now_s(), False
        try:
            end = begun + self.rng.uniform(0.2, 9)
            while self.now_s() < end:
                self.vault.write(lock.token, self.name)
                await anyio.sleep(0.1)
            self.vault.write(lock.token, self.name)  # perhaps it was frozen just before, and does not know it
        finally:
            self.turns.append((begun, self.now_s(), lock.token, self.froze))

    def turn(self):
        if self.now_s() >= self.frozen_until_s:
            self.keys.notice_crashes()
            self.loop.turn()

    def freeze(self, seconds):
        self.frozen_until_s, self.froze = self.now_s() + seconds, True

    def close(self):
        self.task.cancel()
        while asyncio.all_tasks(self.loop):
            self.world.run(TICK_S)
            self.loop.turn()
        self.loop.close()


class Guest(Program):
    """Takes one of two places again and again."""

    async def run(self):
        while True:
            try:
                async with self.semaphore("vault", PLACES, ttl=TTL_S, scope="region"):
                    await self.stay()
            except MpregError:
                pass
            await anyio.sleep(self.rng.uniform(0, 0.5))

    async def stay(self):
        begun, self.froze = self.now_s(), False
        try:
            await anyio.sleep(self.rng.uniform(0.2, 9))
        finally:
            self.turns.append((begun, self.now_s(), 0, self.froze))


class Member(Program):
    """Waits for two others again and again. `turns` has for each time: begin, end, and if the others came."""

    async def run(self):
        while True:
            begun, came = self.now_s(), False
            try:
                await self.barrier("start", MEMBERS, scope="region").wait(self.rng.uniform(5, TURN_S))
                came = True
            except MpregError:
                pass
            finally:
                self.turns.append((begun, self.now_s(), came))
            await anyio.sleep(self.rng.uniform(0, 2))


def trouble(world, programs, rng):
    """One fault, or the end of all cuts."""
    hub = rng.choice(HUBS)
    sim = world.nodes[hub]
    match rng.randrange(9):
        case 0 | 1 if sim.alive:
            world.crash(hub)
            world.later(rng.uniform(0.1, 8), lambda: world.start(hub))
        case 2 if sim.alive and not sim.paused:
            world.pause(hub)
            world.later(rng.uniform(1, 8), lambda: sim.paused and world.resume(hub))
        case 3:
            world.network.partition(rng.sample(HUBS, rng.randint(1, 2)))
        case 4:
            world.jump(hub, rng.uniform(-3600, 3600))
        case 5 | 6:
            rng.choice(programs).freeze(rng.uniform(0.5, 9))
        case _:
            world.network.heal()


def play(fed, seed, kind=Program, calm_s=CALM_S):
    """All programs, when the trouble is over for a while."""
    random.seed(seed)
    fed.grow(regions=("us",), hubs=4, clusters=0)
    fed.world.run_until(fed.complete, 30)
    fed.world.run(10)
    rng, vault = Random(seed), Vault()
    programs = [kind(f"p{number}", fed.world, vault, seed) for number in range(PROGRAMS)]
    keepers = Keepers(fed.world)
    begun_s = fed.world.now_ns / 1e9
    next_s = begun_s + 3
    try:
        while (now_s := fed.world.now_ns / 1e9) < begun_s + TROUBLED_S + calm_s:
            for each in programs:
                each.turn()
            keepers.turn()
            if next_s <= now_s < begun_s + TROUBLED_S:
                trouble(fed.world, programs, rng)
                next_s = now_s + rng.uniform(0.5, 4)
            elif now_s >= begun_s + TROUBLED_S:
                fed.world.network.heal()
            fed.world.run(TICK_S)
    finally:
        for each in programs:
            each.close()
        keepers.close()
    return programs, begun_s + TROUBLED_S


def check(programs, calm_from_s):
    """One holder at a time, but for programs that were frozen; each token is larger; and the lock is taken again."""
    turns = sorted((*turn, each.name) for each in programs for turn in each.turns)
    for at, (_, end, token, froze, who) in enumerate(turns):
        for begin, _, later, _, other in turns[at + 1 :]:
            assert froze or begin >= end, f"{who} had the lock until {end}, and {other} from {begin}"
            assert froze or token < later, f"{who} had the token {token}, and then {other} had {later}"
    assert programs[0].vault.taken == sorted(programs[0].vault.taken), "an earlier holder wrote after a later one"
    assert len(turns) > 6, "the lock was taken again and again"
    assert any(begin > calm_from_s + 10 for begin, *_ in turns), "and still is"


@pytest.mark.parametrize("seed", seeds(2, 3))
def test_a_lock_has_one_holder_at_a_time_and_a_larger_token_for_each(fleet, seed):
    check(*play(fleet(seed, ("default", "raft")[seed % 2], loss=0.01), seed))


def check_places(programs, calm_from_s):
    """At most two programs are in at a time, but for frozen ones, and places are taken again."""
    turns = sorted(turn for each in programs for turn in each.turns)
    for begin, _, _, _ in turns:
        inside = [turn for turn in turns if turn[0] <= begin < turn[1] and not turn[3]]
        assert len(inside) <= PLACES, f"{len(inside)} programs were in at {begin}"
    assert len(turns) > 10, "places were taken again and again"
    assert any(begin > calm_from_s + 12 for begin, *_ in turns), "and still are"


@pytest.mark.parametrize("seed", seeds(1, 3))
def test_a_semaphore_lets_in_as_many_as_it_has_places(fleet, seed):
    check_places(*play(fleet(seed, ("default", "raft")[seed % 2], loss=0.01), seed, Guest))


def check_meetings(programs, calm_from_s):
    """Nobody goes on alone, and they still meet.

    Whoever gave up in troubled times may count until its key ends. This takes longer while hubs are away.
    """
    turns = [turn for each in programs for turn in each.turns]
    stays = [(begin, end if came or end > calm_from_s else end + KEY_S + AWAY_S) for begin, end, came in turns]
    for begin, end, came in turns:
        met = sum(since <= end and until >= begin for since, until in stays)  # itself, too
        assert not came or met >= MEMBERS, f"{met} programs were there from {begin} to {end}"
    assert sum(came for _, end, came in turns if end > calm_from_s + KEY_S) >= MEMBERS, "and still meet"


@pytest.mark.parametrize("seed", seeds(1, 3))
def test_programs_meet_at_a_barrier(fleet, seed):
    check_meetings(*play(fleet(seed, ("default", "raft")[seed % 2], loss=0.01), seed, Member, KEY_S + 2 * TURN_S))


@pytest.mark.planted
def test_a_holder_that_does_not_renew_and_believes_that_it_did_is_found(fleet, monkeypatch):
    async def renew(lease, keeping):
        lease._extend(lease._now())
        keeping.deadline = lease._ends_at

    monkeypatch.setattr(leases.Lease, "_renew", renew)
    with pytest.raises(AssertionError, match="had the lock until"):
        check(*play(fleet(1, loss=0.01), 1))


@pytest.mark.planted
def test_a_resource_that_does_not_check_the_token_is_found(fleet, monkeypatch):
    """It shows only if a holder is frozen for longer than its time, so not with each seed."""
    monkeypatch.setattr(Vault, "refuses", lambda vault, token: False)
    with pytest.raises(AssertionError, match="an earlier holder wrote after a later one"):
        [check(*play(fleet(seed, loss=0.01), seed)) for seed in range(2, 12)]


@pytest.mark.planted
def test_hubs_that_keep_the_lock_of_a_program_that_is_gone_are_found(fleet, monkeypatch):
    """It shows only if a holder cannot release the lock."""

    async def is_cut_off(release):
        return True

    monkeypatch.setattr("mpreg_client.locks.releases.Release.attempt", is_cut_off)
    monkeypatch.setattr(LockLeases, "_left_ns", lambda *_: NEVER_NS)
    with pytest.raises(AssertionError, match=r"taken again and again|and still is"):
        check(*play(fleet(2, loss=0.01), 2))
