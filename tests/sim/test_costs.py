"""Messages, syncs and connections of a write, a job, a pool's formation and a crash. Counts do not depend on load."""

from collections import Counter

import pytest

from mpreg_client.wire.jobs import End, Given, Kept, NewJob, Put, Settle, Take
from mpreg_core import Endpoint
from mpreg_core.frames.codec import decode_frame
from mpreg_core.units import NS_PER_S


class Costs:
    """Counts the engine's messages by type, its connections and its journal records."""

    def __init__(self, world):
        self.messages, self.connections, self.syncs = Counter(), set(), 0
        transmit, write = world._transmit, world._write

        def counted_transmit(node, action):
            envelope = decode_frame(action.frame) if action.lane == "stream" else None
            _, runner = node.core.pools.channels.get(envelope and envelope.channel, (None, None))
            if runner is not None and runner.part.family == "consensus":
                self.messages[type(runner.decoder.decode(envelope.body)).__name__] += len(action.to)
                self.connections |= {(node.id, to) for to in action.to}
            transmit(node, action)

        def counted_write(node, action):
            self.syncs += action.journal.endswith("/consensus")
            write(node, action)

        world._transmit, world._write = counted_transmit, counted_write


def pool(fed, size, **more):
    """A local hub and cluster nodes that start together."""
    fed.add("h", "local", "us", None, **more)
    for number in range(size - 1):
        fed.add(f"c{number}", "cluster", "us", "h", **more)
    return [node.core for node in fed.world.nodes.values()]


def engine(core):
    return core.state.stacks["local:h"].consensus.machine


def raft_pool(fleet):
    """Three voters, and the id of the leader."""
    fed = fleet(1, "raft")
    cores = pool(fed, 3, durable=True)
    fed.world.run(5)
    assert [len(engine(core).voters()) for core in cores] == [3] * 3
    return fed.world, engine(cores[0]).snapshot().leader


def start(world, node, call):
    return world.ask(node, lambda core, answer: core.plugin_features["queues"].act(call, answer))


def finish(world, node, token):
    results, end_ns = world.nodes[node].results, world.now_ns + NS_PER_S
    while token not in results and world.now_ns < end_ns:
        world.run(0.0002)
    return results[token]


def test_a_job_for_a_waiting_worker_takes_two_round_trips_of_raft(fleet):
    world, leader = raft_pool(fleet)
    costs, begun_ns, jobs = Costs(world), world.now_ns, 20
    for number in range(jobs):
        waiting = start(world, leader, Take("mail", "pool", 1, 5_000, 3, 1_000))
        assert finish(world, leader, start(world, leader, Put("mail", "pool", (NewJob(number, b"x"),)))) == Kept()
        given = world.nodes[leader].results[waiting]  # without a read barrier, it has the job by now
        assert isinstance(given, Given)
        ack = Settle("mail", "pool", tuple(End(job.id, job.attempt) for job in given.jobs))
        assert finish(world, leader, start(world, leader, ack)) == Kept()
    heartbeats = 2 + (world.now_ns - begun_ns) // engine(world.nodes[leader].core)._state.heartbeat_ns
    assert costs.syncs <= 2 * 3 * jobs
    assert costs.messages.keys() == {"AppendEntries", "AppendEntriesResponse"}
    assert costs.messages.total() <= 2 * 4 * jobs + 4 * heartbeats


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_a_pool_of_30_forms_without_a_connection_between_each_pair(fleet, seed):
    fed = fleet(seed)
    costs = Costs(fed.world)
    cores = pool(fed, 30)
    fed.world.run(1.5)
    assert {len(core.state.stacks["local:h"].table.present()) for core in cores} == {30}
    assert {len(engine(core).voters()) for core in cores} == {15}
    assert len(costs.connections) <= 7 * 30, "all pairs are 870"
    assert costs.messages["VoterStatus"] <= 40 * 30
    fed.world.run(60)
    assert len(costs.connections) <= 7 * 30, "an idle pool opens no more, because each costs keepalives"


@pytest.mark.slow
def test_members_learn_the_voters_although_the_first_ones_do_not_respond(fleet):
    fed = fleet()
    pool(fed, 15)
    fed.world.run(2)
    for node in ("c0", "c1", "c10"):
        fed.world.pause(node)
    late = fed.add("z", "cluster", "us", "h")
    fed.world.run(3)
    assert len(engine(late.core).voters()) == 15


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_a_crash_is_known_to_all_with_one_refusal_for_each_port(fleet, seed):
    """TCP reports the refusals of a port once a second, so a verdict that needs two of them is late."""
    fed = fleet(seed)
    world, refused = fed.world, set()
    pool(fed, 30)
    world.run(3)
    unreachable = world._unreachable

    def once(node, endpoint, target):
        if endpoint == membership and node.id not in refused:
            refused.add(node.id)
            unreachable(node, endpoint, target)

    address = world.nodes["c20"].core.state.settings.address
    membership = Endpoint(address.host, address.membership)
    world._unreachable = once
    world.crash("c20")
    watcher = world.nodes["c2"]
    world._do(watcher, watcher.core.on_evidence(world._now(watcher), membership, "reset"))
    world.run(0.05)
    seen = Counter(node.core.state.member("c20").status for node in world.nodes.values() if node.alive)
    assert seen == {"failed": 29}
