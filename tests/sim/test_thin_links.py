"""A hub behind a thin link catches up at the link's rate, and a hub behind a firewall does not vote."""

from collections import Counter
from collections.abc import Callable
from random import Random

import pytest
from diagnosis import doctor
from voting_pools import ENGINES, VotingPool

from mpreg_core import NS_PER_S, Proposal
from mpreg_core.toolbox import compaction
from mpreg_recorder.serialization import freeze, thaw
from mpreg_testkit.sim.bandwidth import Bottleneck
from mpreg_testkit.sim.fleet import region_name
from mpreg_testkit.sim.network import Closed
from mpreg_testkit.sim.world import PORTS

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("engine", ENGINES)]

NEAR, FAR = region_name(0), region_name(1)


class ThinPool(VotingPool):
    """The hubs `near`, and the hub `far` that is 150 ms away and not started. Gossip gets none of the values."""

    def __init__(self, engine: str, near: str, mbit: float, monkeypatch: pytest.MonkeyPatch) -> None:
        super().__init__(engine, near, regions="x" * len(near) + "y")
        self.far, self.bytes_s, self.sent = "abcd"[len(near)], mbit * 125_000, Counter[int]()
        self._proposals = 0
        self.world.bandwidth.limit(NEAR, FAR, self.bytes_s)
        regions = dict.fromkeys(near, NEAR) | {self.far: FAR}
        self.world.network.use_round_trips(regions, {(NEAR, FAR): 150, (FAR, NEAR): 150})
        stream = Bottleneck.stream

        def counted(link, flow, size, then):
            self.sent[flow.port] += size
            stream(link, flow, size, then)

        monkeypatch.setattr(Bottleneck, "stream", counted)

    def propose(self, at: str, key: str, size: int) -> None:
        """Propose a key of the engine alone. An empty value removes it."""
        self._proposals += 1
        value = Random(self._proposals).randbytes(size)
        proposal = Proposal(f"p-{self._proposals}", key, value, at, 0, 30 * NS_PER_S, gone=not size)
        self.world.command(at, lambda _: self.stack(at).consensus.call("on_proposal", proposal))

    def fill(self, keys: int, size: int, versions: int = 1) -> None:
        for number in range(keys * versions):
            self.propose("a", f"k{number % keys}", size)
            if number % 50 == 49:
                self.world.run(0.1)
        self.world.run(2)
        self.sent.clear()

    def holds(self, at: str, keys: int) -> bool:
        return all(self.stack(at).consensus.machine.holds(f"k{number}") for number in range(keys))

    def write_until(self, is_done: Callable[[], bool], within_s: float) -> None:
        """Each write at `a` must take less than 2 s, also the one after the end."""
        end_ns, was_done = self.world.now_ns + within_s * NS_PER_S, False
        while not was_done:
            was_done, began_ns = is_done(), self.world.now_ns
            assert began_ns < end_ns
            assert self.writes("a", "small", began_ns)
            assert self.world.now_ns - began_ns < 2 * NS_PER_S
            self.world.run(0.2)


@pytest.mark.parametrize(
    ("near", "mbit", "keys", "size", "versions", "breaks"),
    [
        ("a", 5, 60, 100_000, 1, False),
        ("a", 1, 12, 200_000, 1, False),
        ("a", 2, 30, 100_000, 3, True),
        ("ab", 5, 60, 100_000, 1, True),
        ("a", 2, 4_500, 500, 1, False),
        ("a", 0.5, 4_500, 100, 1, False),
    ],
)
def test_a_join_takes_about_the_time_of_its_bytes_and_stops_no_write(
    engine, near, mbit, keys, size, versions, breaks, monkeypatch
):
    pool = ThinPool(engine, near, mbit, monkeypatch)
    pool.fill(keys, size, versions)
    link_s, halfway = keys * size / pool.bytes_s, []
    pool.add(pool.far)
    pool.world.later(0.6 * link_s, lambda: halfway.extend((pool.voters("a"), pool.stack(pool.far).catch_up())))
    if breaks:
        pool.world.later(0.7 * link_s, lambda: pool.world.disconnect(pool.far))
    pool.write_until(lambda: pool.far in pool.voters("a") and pool.holds(pool.far, keys), 2 * link_s)
    voters, progress = halfway
    assert voters == near
    assert 0 < progress.done < progress.total
    pool.world.run(5)
    assert pool.sent[PORTS["consensus"]] < 1.5 * keys * size
    assert pool.stack(pool.far).catch_up() is None


def test_both_ends_of_a_join_can_be_recorded(engine, monkeypatch):
    pool = ThinPool(engine, "a", 1, monkeypatch)
    pool.fill(30, 30_000)
    pool.add("b")
    pool.world.run(4)
    thawed = {at: thaw(freeze(pool.world.nodes[at].core)) for at in "ab"}
    assert thawed["b"].state.stacks["global"].catch_up() == pool.stack("b").catch_up() is not None


def test_a_join_ends_while_keys_are_written_removed_and_compacted(engine, monkeypatch):
    monkeypatch.setattr(compaction, "TOMBSTONES_MIN", 60)
    pool = ThinPool(engine, "a", 2, monkeypatch)
    pool.fill(30, 100_000)
    pool.add("b")
    floors = set()

    def churn() -> bool:
        pool.propose("a", "hot", 10_000)
        for number in range(10):
            pool.propose("a", f"gone-{pool.world.now_ns}-{number}", 0)
        floors.add(pool.stack("a").consensus.machine.horizon().floor)
        return pool.voters("a") == "ab" and pool.holds("b", 30)

    pool.write_until(churn, 2 * 3e6 / pool.bytes_s)
    assert len(floors) > 3


def test_many_keys_on_a_fast_link_take_few_round_trips(engine, monkeypatch):
    pool = ThinPool(engine, "a", 100, monkeypatch)
    pool.fill(25_000, 10)
    pool.add("b")
    pool.write_until(lambda: pool.voters("a") == "ab", 4.5)
    assert pool.holds("b", 25_000)


def test_a_voter_that_returns_gets_each_value_once(engine, monkeypatch):
    pool = ThinPool(engine, "ab", 2, monkeypatch)
    pool.add("c")
    assert pool.settles("abc")
    pool.world.run(2)
    pool.world.crash("c")
    pool.fill(30, 100_000)
    pool.world.start("c")
    pool.write_until(lambda: pool.holds("c", 30), 2 * 3e6 / pool.bytes_s)
    pool.world.run(5)
    assert pool.sent[PORTS["consensus"]] < 1.5 * 3e6


@pytest.mark.parametrize("at", ["a", "b"])
def test_a_large_proposal_is_not_repeated_while_it_is_on_its_way(engine, at, monkeypatch):
    pool = ThinPool(engine, "a", 1, monkeypatch)
    pool.add("b")
    assert pool.settles("ab")
    copies = 2 if (engine, at) == ("raft", "b") else 1  # to the leader, and back in the log
    for _ in range(2):
        pool.sent.clear()
        pool.propose(at, "k0", 200_000)
        pool.world.run(10)
        assert 200_000 < pool.sent[PORTS["consensus"]] < (copies + 0.2) * 200_000
    pool.propose(at, "k1", 200_000)
    pool.world.later(1, lambda: pool.world.disconnect("b"))
    pool.world.run(10)
    assert pool.holds("a", 2), "a lost one is repeated"
    assert pool.holds("b", 2)


@pytest.mark.parametrize(("name", "tier"), [("a", "regional"), ("z", "regional"), ("a", "global")])
def test_a_hub_behind_a_firewall_votes_only_after_that_is_opened(engine, name, tier):
    pool = VotingPool(engine, "")
    pool.world.network.replies_only.add(name)
    pool.add("m")
    pool.fleet.add(name, tier, FAR, "m" if tier == "regional" else None, seed_hub="m")
    pool.world.run(10)
    assert pool.stack("m").table.get(name) is not None
    assert pool.writes("m", "k", 1)
    assert pool.voters("m") == "m"
    pool.world.network.replies_only.clear()
    assert pool.settles(sorted((name, "m")), 30)


@pytest.mark.parametrize(("closed", "others"), [("a", "m"), ("z", "m"), ("a", "mn"), ("m", "z")])
def test_a_new_pool_decides_without_a_hub_whose_consensus_port_is_closed(engine, closed, others):
    pool, names = VotingPool(engine, ""), sorted({closed, *others, "m"})
    pool.world.network.closed |= {Closed(lane, target=closed, plane="consensus") for lane in ("stream", "datagram")}
    pool.add("m")
    for number, name in enumerate(sorted({*names} - {"m"}), 1):
        pool.fleet.add(name, "regional", region_name(number), "m")
    pool.world.run(15)
    assert pool.writes(others[0], "k", 1)
    assert pool.voters(others[0]) == others
    pool.world.network.closed.clear()
    assert pool.settles(names, 30)


def test_doctor_names_a_long_catch_up_as_the_reason_of_failed_reads(engine, monkeypatch):
    pool = ThinPool(engine, "a", 1, monkeypatch)
    pool.fill(60, 100_000)
    pool.add("b")
    found = set()
    for number in range(8):
        pool.world.command("b", lambda _, read=f"read-{number}": pool.stack("b").consensus.call("on_read", read, 1))
        pool.world.run(5)
        found |= {(kind, "it is catching up" in what) for kind, _, what in doctor(pool.world, "b")}
    assert found == {("undecided", True)}
