"""Lines of programs that wait for a key: who is next, and what becomes of those that go away."""

import pytest
from fleets import formed

from mpreg_core.contracts.events import Decided
from mpreg_core.errors import ExistsError, NoQuorumError, OverloadedError, UnavailableError
from mpreg_core.units import NS_PER_S
from mpreg_node.crdt.keys import full_key
from mpreg_node.crdt.registers import Lease
from mpreg_node.features.locks import wait_queues as lines
from mpreg_node.features.state.decisions import DecisionMade

LOCK = full_key("federation", "", "lock")


class Programs:
    """Programs that ask the global hub `g` for one lock."""

    def __init__(self, fed, hub="g"):
        self.fed, self.hub, self.node = fed, hub, fed.world.nodes[hub]
        self.answers = {}

    def take(self, *names, seconds=5.0, ttl_ms=60_000):
        for name in names:
            lease = Lease("g", 0, 0, "", ttl_ms)

            def ask(core, answer, name=name, lease=lease):
                self.answers[name] = answer
                core.plugin_features["locks"].wait_queues.take(
                    answer, "federation", "lock", {"holder": name}, lease, round(seconds * NS_PER_S)
                )

            self.answers[name, "token"] = self.fed.world.ask(self.hub, ask)
            self.fed.world.run(0.1)
        return self

    def leave(self, name, answer=None):
        answer = answer or self.answers[name]
        self.fed.world.command(
            "g",
            lambda core: core.plugin_features["locks"].wait_queues.leave(
                answer, "federation", "lock", {"holder": name}
            ),
        )

    def release(self):
        """Gives how many decisions it took."""
        self.node.events.clear()
        self.fed.world.ask("g", lambda core, answer: core.decisions.remove(answer, "federation", "lock", NS_PER_S))
        self.fed.world.run(0.1)
        return sum(isinstance(each.event, Decided) for each in self.node.events)

    def outcome(self, name):
        return self.node.results.get(self.answers[name, "token"])

    def holder(self):
        entry = self.node.core.replication.store.entry(LOCK)
        return entry.value["holder"] if entry is not None else None


@pytest.fixture
def programs(federation):
    fed = formed(federation, hubs=1)
    return Programs(fed)


@pytest.mark.slow
def test_each_program_in_the_line_gets_the_key_in_its_turn_by_one_decision(programs):
    programs.take("a", "b", "c", "d")
    tokens = []
    for name in "abcd":
        assert programs.holder() == name
        made = programs.outcome(name)
        assert isinstance(made, DecisionMade)
        tokens.append(made.entry.index)
        assert programs.release() == 1
    assert tokens == sorted(set(tokens))
    assert programs.holder() is None


@pytest.mark.slow
def test_whoever_goes_away_loses_its_place(programs):
    programs.take("a", "b", "c").leave("b")
    programs.release()
    assert programs.holder() == "c"
    assert programs.outcome("b") is None


@pytest.mark.slow
def test_whoever_waited_long_enough_hears_who_has_the_key_and_keeps_its_place_for_a_moment(programs):
    programs.take("a", "b", seconds=1).take("c")
    programs.fed.world.run(1)
    error = programs.outcome("b")
    assert (type(error), error.message) == (ExistsError, "a holds it")
    programs.take("b")
    programs.release()
    assert programs.holder() == "b"
    programs.take("d", seconds=0.5)
    programs.fed.world.run(2)
    programs.take("e", "d").release()
    assert programs.holder() == "c"
    programs.release()
    assert programs.holder() == "e", "d came back too late"


@pytest.mark.slow
def test_whoever_does_not_want_to_wait_gets_a_key_that_is_free_by_the_first_question(programs):
    programs.take("a", "b", seconds=0)
    assert isinstance(programs.outcome("a"), DecisionMade)
    assert programs.outcome("b").message == "a holds it"


def test_a_program_that_asks_again_has_one_place_and_only_its_last_question_counts(programs):
    programs.take("a", "b")
    first, token = programs.answers["b"], programs.answers["b", "token"]
    programs.take("b", "c")
    assert isinstance(programs.node.results[token], UnavailableError)
    programs.leave("b", first)
    programs.release()
    assert programs.holder() == "b"
    renewed = programs.take("b").outcome("b")  # the answer was lost
    assert renewed.entry.index == programs.node.core.replication.store.state(LOCK).index
    assert renewed.decided.index > renewed.entry.index


@pytest.mark.slow
def test_a_key_that_ends_with_its_lease_goes_to_the_first_in_the_line(programs):
    programs.take("a", ttl_ms=2_000).take("b", "c", seconds=10)
    programs.fed.world.run(3)
    assert programs.holder() == "b"


@pytest.mark.slow
def test_a_key_that_was_given_to_a_program_that_is_gone_goes_on_to_the_next(programs):
    programs.take("a", "b", "c")
    programs.fed.world.ask("g", lambda core, answer: core.decisions.remove(answer, "federation", "lock", NS_PER_S))
    programs.leave("b")
    programs.fed.world.run(0.5)
    assert programs.holder() == "c"


@pytest.mark.slow
def test_if_another_hub_gives_the_key_away_whoever_waits_here_is_sent_there(programs):
    programs.take("a", "b")
    there = Programs(programs.fed, "r-us").take("c")
    assert there.outcome("c") is None
    programs.release()
    programs.fed.world.run(0.5)
    assert there.outcome("c").message == "b holds it"


@pytest.mark.slow
def test_a_node_has_room_for_so_many_programs(programs, monkeypatch):
    monkeypatch.setattr(lines, "WAITING_MAX", 1)
    programs.take("a", "b")
    with pytest.raises(OverloadedError, match="limit of 1 lock waiters"):
        programs.take("c")


@pytest.mark.slow
def test_while_the_pool_does_not_decide_nobody_is_said_to_have_the_key(programs, monkeypatch):
    monkeypatch.setattr(programs.node.core.decisions, "propose", lambda *arguments, **how: "g-0-1")
    programs.take("a", seconds=0.5)
    programs.fed.world.run(1)
    assert isinstance(programs.outcome("a"), NoQuorumError)


@pytest.mark.slow_except_first
@pytest.mark.parametrize("waits_for_room", [False, True])
@pytest.mark.parametrize(("asks_again", "holder"), [(False, None), (True, "a")])
def test_a_grant_that_is_committed_after_its_time_out_stays_only_if_its_waiter_asks_again(
    programs, monkeypatch, asks_again, holder, waits_for_room
):
    engine, late = programs.node.core.state.stacks["global"].consensus, []
    with monkeypatch.context() as patch:
        room = iter([False] if waits_for_room else [])
        patch.setattr(programs.node.core.decisions, "_has_room", lambda proposal: next(room, True))
        patch.setattr(engine.machine, "on_proposal", lambda now_ns, proposal: late.append(proposal) or ())
        programs.take("a", seconds=60, ttl_ms=15_000).fed.world.run(10.1)
    assert isinstance(programs.outcome("a"), NoQuorumError)
    programs.fed.world.command("g", lambda core: engine.call("on_proposal", late[0]))
    programs.fed.world.run(0.1)
    assert programs.holder() == "a"
    if asks_again:
        programs.take("a")
    programs.fed.world.run(5)
    assert programs.holder() == holder
    assert not programs.node.core.plugin_features["locks"].wait_queues._unclaimed


@pytest.mark.slow
def test_a_waiter_that_asks_again_while_its_grant_is_decided_gets_a_renewal(programs):
    """It counts its lease from the second request, and a voter may have learned of the grant before that."""
    queues, world, outcomes = programs.node.core.plugin_features["locks"].wait_queues, programs.fed.world, []

    def ask_twice(core):
        for answer in (lambda _: None, outcomes.append):
            queues.take(lambda it, to=answer: to(it), "federation", "lock", 1, Lease("g", 0, 0, "", 60_000), NS_PER_S)

    world.command("g", ask_twice)
    world.run(0.1)
    (made,) = outcomes
    assert made.applied
    assert made.decided.index > made.entry.index
