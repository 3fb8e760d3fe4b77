"""A hub that drains, leaves and comes back costs no request that may be asked twice."""

from functools import partial
from itertools import permutations
from random import Random

import pytest
from msgspec.structs import replace
from seeds import IS_DEEP
from voting_pools import VotingPool

from mpreg_node.api import vitals
from mpreg_testkit import Fleet, LatencyMatrix, installed_parts

pytestmark = pytest.mark.usefixtures("replays")

TIMEOUT_S, EVERY_S = 2.0, 0.02


class Busy(Fleet):
    """Each cluster serves a service, and asks for another one's again and again."""

    timeout_s, every_s = TIMEOUT_S, EVERY_S

    def begin(self, seed):
        self.rng = Random(seed)
        self.asked = {}
        self.world.run_until(self.is_whole, 30)
        self.clusters = [node for node in self.alive() if "-c" in node]
        for node in self.clusters:
            self.world.nodes[node].handlers[f"of-{node}"] = lambda invoke: ("", b"1")
            self.world.command(node, lambda core, node=node: core.registry.serve(f"of-{node}"))
        self.world.run(3)

    def ask(self, at, service):
        def act(core, answer):
            core.requests.ask(answer, service, b"1", round(self.timeout_s * 1e9), idempotent=True)

        self.asked[at, self.world.ask(at, act)] = service

    def work(self, duration_s):
        for _ in range(round(duration_s / self.every_s)):
            for node in self.clusters:
                self.ask(node, f"of-{self.rng.choice(self.clusters)}")
            self.world.run(self.every_s)

    def failed(self):
        outcomes = {key: self.world.nodes[key[0]].results.get(key[1]) for key in self.asked}
        return [
            (at, self.asked[at, token], outcome and outcome.reply)
            for (at, token), outcome in outcomes.items()
            if outcome is None or outcome.reply.code
        ]


def add_handshakes(world):
    """From now on, frames wait for two round trips, as for TCP and TLS, if their nodes share no pool yet."""
    transmit, open_ns = world._transmit, {}
    pools = [
        {it.member.id for it in stack.table} for n in world.nodes.values() for stack in n.core.state.lowest_first()
    ]

    def connect_and_transmit(node, action):
        for to in action.to:
            is_open = action.lane == "datagram" or any({node.id, to.host} <= pool for pool in pools)
            handshakes_ns = 2 * world.network.round_trip_ns(node.id, to.host)
            wait_ns = 0 if is_open else open_ns.setdefault((node.id, to), world.now_ns + handshakes_ns) - world.now_ns
            world.later(max(0, wait_ns) / 1e9, partial(transmit, node, replace(action, to=(to,))))

    world._transmit = connect_and_transmit


@pytest.mark.slow
@pytest.mark.parametrize("hub", ["us-east-1", "eu-west"])
@pytest.mark.parametrize("seed", [1, 5] if IS_DEEP else [1])
def test_a_drained_hub_costs_no_request(hub, seed):
    fleet = Busy.of_shape(installed_parts(), 1, 3, 2, 1, seed=seed)
    world = fleet.world
    fleet.begin(seed)
    fleet.work(0.5)
    world._do(world.nodes[hub], world.nodes[hub].core.drain(world.now_ns))
    fleet.work(1.0)
    world.leave(hub)
    fleet.work(1.0)
    world.start(hub)
    fleet.work(12)
    world.run(2 * TIMEOUT_S)
    assert len(fleet.asked) > 4000
    assert fleet.failed() == []


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2, 3, 4] if IS_DEEP else [1])
def test_requests_wait_for_local_hubs_that_move_to_a_far_region(seed):
    regions = ("us", "eu", "ap")
    latency = LatencyMatrix(regions, dict.fromkeys(permutations(regions, 2), 600), {})
    fleet = Busy.of_shape(installed_parts(), 1, 3, 2, 1, seed=seed, latency=latency)
    world, fleet.timeout_s, fleet.every_s = fleet.world, 10, 0.25
    fleet.begin(seed)
    world.run(8)
    fleet.work(2)
    add_handshakes(world)
    world._do(world.nodes["eu"], world.nodes["eu"].core.drain(world.now_ns))
    fleet.work(4)
    world.leave("eu")
    fleet.work(4)
    world.run(fleet.timeout_s)
    assert fleet.failed() == []


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["default", "raft"])
@pytest.mark.parametrize("clusters", [1, 2])
def test_nothing_is_wrong_with_the_pool_of_a_hub_that_drains_once_all_have_left_it(fleet, engine, clusters):
    """They vote again as soon as the hub takes requests. Until then, nobody waits for a decision of this pool."""
    made = fleet(combination=engine)
    made.grow(regions=("us",), hubs=2, clusters=clusters)
    made.world.run_until(made.complete, 30)
    made.world.run(30)
    hub = made.world.nodes["l-us-1"]
    pool = hub.core.state.stacks["local:l-us-1"]
    voters = pool.counted()
    made.world._do(hub, hub.core.drain(made.world.now_ns))
    made.world.run(30)
    assert [member.id for member in pool.table.present()] == ["l-us-1"]
    assert pool.counted() == voters
    assert (vitals._quorum(hub.core, pool).needed, pool.undecided()) == (0, "")
    assert made.world.nodes["g"].core.plugin_features["operations"].findings.known() == []
    made.world._do(hub, hub.core.resume(made.world.now_ns))
    made.world.run(10)
    assert [member.id for member in pool.table.present()] == voters


@pytest.mark.slow
def test_if_the_others_of_the_pool_above_died_a_hub_that_drains_still_says_that_the_pool_cannot_decide(fleet):
    made = fleet()
    made.grow(regions=("us", "eu"), hubs=1)
    made.world.run_until(made.complete, 30)
    made.world.run(30)
    hub = made.world.nodes["r-us"]
    made.world._do(hub, hub.core.drain(made.world.now_ns))
    for node in ("g", "r-eu"):
        made.world.crash(node)
    made.world.run(30)
    pool = hub.core.state.stacks["global"]
    assert [member.id for member in pool.table.present()] == ["r-us"]
    assert vitals._quorum(hub.core, pool).needed == 2
    found = hub.core.plugin_features["operations"].findings.known()
    assert "no_quorum" in [each.kind for each in found if each.where == "global"]


def test_a_hub_that_resumes_while_its_own_hub_drains_is_ready_when_that_one_is_back():
    fleet = Fleet.of_shape(installed_parts(), 1, 1, 1, 1)
    world = fleet.world
    world.run_until(fleet.is_whole, 30)
    for hub in ("us-east-1", "us-east"):
        world._do(world.nodes[hub], world.nodes[hub].core.drain(world.now_ns))
        world.run(1)
    world.network.block("us-east-1", "us-east")  # so it hears by gossip that the hub is back, and gets no welcome
    world._do(world.nodes["us-east-1"], world.nodes["us-east-1"].core.resume(world.now_ns))
    state = world.nodes["us-east-1"].core.state
    assert state.phase == "joining"
    world._do(world.nodes["us-east"], world.nodes["us-east"].core.resume(world.now_ns))
    world.run_until(lambda: state.phase == "ready", 10)
    assert state.phase == "ready"


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["quorum", "raft"])
def test_a_voter_that_restarts_while_another_is_dead_gives_the_quorum_back(engine):
    fleet = Fleet.of_shape(installed_parts(engine), 3, 0, 0)
    world = fleet.world
    world.run(15)
    world.crash("global-3")
    world.run(1)
    world.leave("global-1")
    world.run(8)
    world.start("global-1")
    world.run(5)
    asked, results = fleet.propose("global-2", "key", 1, 5), world.nodes["global-2"].results
    world.run_until(lambda: asked in results, 6)
    assert results[asked].applied


@pytest.mark.slow
@pytest.mark.parametrize("apart_s", [0.000_3, 0.000_6, 0.005])
def test_a_busy_raft_leader_hands_over_without_a_lost_election(apart_s):
    pool = VotingPool("raft")
    world = pool.world
    leader = pool.stack("a").consensus.machine.snapshot().leader
    other = min({*"abc"} - {leader})
    asked = []

    def write():
        at = (leader, other)[len(asked) % 2]
        asked.append((at, pool.fleet.propose(at, f"key-{len(asked)}", 1, 5)))

    for number in range(200):
        world.later(number * apart_s, write)
    world.run(50 * apart_s)
    world._do(world.nodes[leader], world.nodes[leader].core.drain(world.now_ns))
    world.run(150 * apart_s + 0.1)
    assert pool.stack(other).consensus.machine.snapshot().leader not in ("", leader)
    assert all(world.nodes[at].results[ticket].applied for at, ticket in asked)
