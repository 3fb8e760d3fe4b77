"""The fixed seeds of the swarm. `tox -e swarm` runs fresh ones."""

from dataclasses import replace

import pytest
from swarm.command import replay_command
from swarm.plan import DISTANCE, draw
from swarm.run import Run

pytestmark = pytest.mark.timeout(900)  # the longest seeds need about 300 s when four workers share two cores

FIXED = (21, 20, *range(22, 36))  # `make test` runs the first, which is quick

APART = {"bindings", "bulk", "claims", "groups", "handlers", "interfaces", "security"}
SEEDS_APART = (7403, 7411, 7413)
"""These run each workload of `APART` alone. The other seeds here leave those out."""

FAILED_ONCE = (
    (3, "raft"),  # a waiter of an embedded node spun at its timeout
    (12, "quorum"),  # a deregistration missed an earlier registration at another hub
    (1008, "quorum", "domains"),  # a hub retried a refused write in a busy loop
    (1029, "raft", "slow_machines"),  # nobody missed a voter that did not return after a blackout
    (1033, "raft"),  # a pool's own hub started alone with an empty disk: a limit in the manual
    (1036, "quorum", "slow_machines"),  # a new hub bootstrapped a second pool while the voters were down
    (1037, "raft", "slow_machines"),  # a restore refused keys from a clock that was far ahead
    (2000, "quorum", "domains"),  # hubs that restarted while their parent was down did not return to their pool
    (2027, "quorum"),  # a hub kept the findings that it had last sent
    (3011, "raft", "slow_machines"),  # a node kept the failed members of a pool that it had left
    (3021, "raft", "slow_machines"),  # a client with one address stayed on a dropped connection
    (7110, "quorum"),  # permits stayed taken while nobody held them
    (19587, "quorum"),  # a dropped idle connection outlasted its timeout: a limit in the manual
    (31217, "quorum"),  # a rolling restart stopped the engine
    (37604, "quorum"),  # a write that had timed out overwrote later ones
    (329775435, "raft"),  # a joint configuration lacked the quorum of one half
    (329775441, "raft", "domains"),  # a hub kept expired answers about instances
    (329775442, "raft"),  # a restart left two voters, and a leader handed over to a voter that was behind
    (634865211, "quorum"),  # the walk took the record that a node read at its start for a table
    (634865217, "quorum"),  # a registration reached its first hub after the deregistration at another
    (791648177, "raft", "domains"),  # the same, when that hub had the tombstone already
    (290884747, "quorum"),  # the swarm took a restore without connection pooling for a busy loop
    (290884763, "quorum", "domains"),  # the swarm's 10 s began before a restarted voter had rejoined
    (634865235, "quorum"),  # the swarm took the disk of a hub that became the only voter while it stopped
    (4873077, "quorum"),  # the search for a linearization tried each subset of the unanswered writes
    (109674128, "quorum"),  # the swarm set `retry_interval` below a round trip
    (802021448, "raft"),  # a hub with an empty disk waited for its parent: a limit in the manual
    (802021451, "raft"),  # an election and a semaphore took over 10 s between regions without connection pooling
    (357260209, "raft"),  # a late handoff undid a deregistration
    (357260231, "raft", "domains"),  # a backup had a job and its dead letter
    (161321307, "raft"),  # the backup of a full queue did not fit its own limit
    (161321341, "raft"),  # the swarm took an empty catalog for a stall
    (161321351, "raft", "domains"),  # a client registered again in another region: a limit in the manual
    (
        161321372,
        "raft",
        "domains",
    ),  # a restarted voter looked for its hub too rarely, and that bootstrapped a second pool
    (161321396, "raft"),  # after a swap, the new engine took a stopped voter for a live one
    (947163200, "quorum"),  # the swarm counted a voter that had lost records and not caught up
    (947163216, "quorum"),  # a disputed change of the voters blocked all reads
    (860901931, "raft"),  # a former leader kept the progress of members that were gone
    (860901967, "raft"),  # a hub with an empty disk and a slow clock voted as a founding member
    (119798612, "quorum", "domains"),  # a hub of another region adopted from a stale replica when its writer came back
    (116616860, "quorum"),  # two hubs that had missed a swap waited for each other
    (116616896, "quorum"),  # a hub dropped a tombstone that its live siblings had not received
    (454899040, "raft"),  # a hub that had failed over to another region dropped a tombstone for its own region
    (454899069, "raft"),  # a hedged request ended with the definite error of one attempt, while the other ran
    (40690302, "quorum"),  # the same
)
"""Each seed that ever failed on code that was committed, with its engine, and the parts that its plan lacked then."""

LATER_PARTS = (
    "operated_queues",
    "owned_services",
    "teams",
    "lost_grants",
    "barriers",
    "dns",
    "gateway",
    "streams",
    "versions",
    "write_bursts",
    "quorum.max_proposals",
    "raft.max_proposals",
    "large_writes",
    "slow_disks",
    "slow_pool",
    "scaling",
    *APART,
)
"""No plan of those seeds had these."""

FAILED_WITH_ALL_PARTS = (
    (866556060, "raft"),  # hubs listed an application that had registered in two regions in different ones
    (204664577, "quorum"),  # nobody missed a hub without a vote after a blackout: a limit in the manual
)
"""They failed in their first round."""

FAILED_AS_DRAWN = (
    (638123898, "quorum"),  # the swarm tried operations at a client that was still stopping for its restart
    (638123900, "quorum"),  # the swarm's requests ejected a version's only instance, and it still expected the split
)
"""New workloads change these plans, so `test_swarm_itself.py` also has each cause alone."""

FAILED_AT_A_DISTANCE = (
    (31878272, "quorum"),  # a firewalled hub kept a lone hub from ever deciding
    (31878261, "raft"),  # a firewalled hub became a voter
    (31878285, "raft"),  # a lone hub decided nothing while another joined over a thin link
    (31878340, "quorum"),  # the same
    (77123034, "quorum"),  # after a broken connection, each voter sent a newcomer the lost values again and again
)
"""These run without workloads and steps."""

FAILED_WITH_DISTANCE = (
    (203398075, "raft"),  # a newcomer's linearizable read missed restored keys
    (203398107, "raft"),  # the same
    (203398118, "quorum"),  # the swarm took the disk of a hub that had restarted, and become the only voter
    (744442567, "raft"),  # a leader began a configuration whose majority needed a voter that had never responded
    (907503254, "quorum"),  # a voter was back, but the backoffs of connections and reads went on
    (907503271, "raft"),  # a hub with an empty disk tried to close an engine that it had never run
    (907503252, "quorum"),  # each member listed all its keys to a newcomer, with `plumtree`
    (144453432, "quorum"),  # a lock waited for its proposal in an engine that the hub had given up
    (65687202, "quorum"),  # the swarm did not recover a joint configuration whose old half had lost a disk
    (65687212, "quorum"),  # with `plumtree`, a newcomer listed its stamps again while the first list was on its way
    (472819523, "raft"),  # bound queues had the default limits in a node's first steps
    (472819565, "raft"),  # a deregistration removed the mirror of a live owner, which came while it searched
    (472819572, "quorum"),  # a newcomer gets the decisions from before a restore, too: a limit in the manual
)
"""These run without `interrupted_join`, `missed_restore` and `two_restores`.

The other lists leave out `DISTANCE` and thin links, or all else.
"""

FAILED_IN_A_JOIN = (
    (472819544, "quorum"),  # repeated reads of restored keys starved the catch-up
    (403723191, "raft"),  # a watch showed a key as removed while its hub fetched a restore
)

NEWER_THAN_SEEDS = {"bulk", "handlers", "hubs.detects_congestion"}


def as_it_failed(seed, engine, *without):
    plan = draw(seed, engine)
    later = {*without, *LATER_PARTS}
    return plan.keeping({part for part in plan.parts if part.partition("-")[0] not in later})


def without_apart(plan):
    return plan.keeping(set(plan.parts) - APART)


def without_newer_parts(plan):
    return plan.keeping(set(plan.parts) - NEWER_THAN_SEEDS)


def without_distance(plan):
    return plan.keeping({part for part in plan.parts if part.partition("-")[0] not in (*DISTANCE, "thin_link")})


def name_of(plan):
    return f"{plan.seed}-{plan.engine}"


def check(plan):
    violation = Run(plan).play()
    assert violation is None, f"{violation}\n{replay_command(plan)}"


@pytest.mark.slow_except_first
@pytest.mark.parametrize("plan", [without_apart(draw(seed)) for seed in FIXED], ids=name_of)
def test_all_checks_hold(plan):
    check(without_distance(plan))


@pytest.mark.slow
@pytest.mark.parametrize("plan", [draw(seed) for seed in SEEDS_APART], ids=name_of)
@pytest.mark.parametrize("workload", sorted(APART))
def test_the_checks_of_one_workload_hold(plan, workload):
    check(replace(without_distance(plan).keeping(set(plan.parts) - {"slow_pool"}), workloads=(workload,)))


@pytest.mark.slow
@pytest.mark.parametrize(
    "plan",
    [as_it_failed(*each) for each in FAILED_ONCE]
    + [replace(without_apart(draw(*each)), rounds=1) for each in FAILED_WITH_ALL_PARTS]
    + [draw(*each) for each in FAILED_AS_DRAWN],
    ids=name_of,
)
def test_a_seed_that_failed_once(plan):
    check(without_distance(without_newer_parts(plan)))


@pytest.mark.slow
@pytest.mark.parametrize("plan", [draw(*each) for each in FAILED_AT_A_DISTANCE], ids=name_of)
def test_a_seed_that_failed_at_a_distance(plan):
    check(plan.keeping(["large_state", "firewalled_hub", "late_hub", *plan.settings, *plan.limits]))


@pytest.mark.slow
@pytest.mark.parametrize("plan", [draw(*each) for each in FAILED_WITH_DISTANCE], ids=name_of)
def test_a_whole_seed_that_failed_with_distance(plan):
    check(
        plan.keeping(set(plan.parts) - {"interrupted_join", "missed_restore", "two_restores", "unconfigured", "apart"})
    )


@pytest.mark.slow
@pytest.mark.parametrize("plan", [draw(*each) for each in FAILED_IN_A_JOIN], ids=name_of)
def test_a_seed_that_failed_in_a_join_or_a_restore(plan):
    check(plan.keeping(set(plan.parts) - {"two_restores", "unconfigured", "apart", "claims"}))


@pytest.mark.slow
def test_a_message_that_goes_round_the_hubs_of_its_group_is_not_taken_for_a_duplicate():
    plan = draw(59)
    check(replace(without_distance(plan).keeping(set(plan.parts) - {"slow_pool"}), workloads=("groups",)))
