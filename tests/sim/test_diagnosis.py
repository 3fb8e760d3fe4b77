"""If an operation of a client fails or is wrong for 10 s, `doctor` at the nodes concerned names the cause."""

from itertools import count

import pytest
from diagnosis import CAUSES, Trial, doctor, names
from seeds import seeds

from mpreg_node.features.operations.findings import Findings
from mpreg_node.kernel.paths import Path
from mpreg_testkit import KINDS, installed_parts, parse_faults

ENGINES = ("quorum", "raft")


@pytest.fixture(scope="module")
def parts():
    return {engine: installed_parts(f"consensus={engine}") for engine in ENGINES}


def test_each_kind_of_fault_has_its_causes():
    assert CAUSES.keys() == KINDS.keys()


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(1, 4))
@pytest.mark.parametrize("kind", KINDS)
def test_a_lasting_failure_has_a_finding_that_names_the_fault(parts, kind, seed):
    trial = Trial(parts[ENGINES[seed % 2]], seed)
    trial.work(2)
    assert trial.findings() == set()
    trial.suffer(trial.fault(kind, 18))
    assert trial.violations == []
    if kind != "bandwidth":  # what is queued takes minutes
        assert trial.recovers(90), trial.findings()


@pytest.mark.slow
def test_a_path_that_answers_one_probe_of_several_does_not_pass(parts, monkeypatch):
    trial = Trial(parts["quorum"], 1, shape=(1, 1, 1, 2))
    at, to = trial.nodes[-2:]
    probes, path, numbers = trial.world.nodes[at].core.probes.reachability, Path(to, "gossip", "datagram"), count()
    send = probes._send

    def lose_all_but_the_second(port, plane, lane, message):
        if (plane, lane) != path[1:] or next(numbers) == 1:
            send(port, plane, lane, message)

    monkeypatch.setattr(probes, "_send", lose_all_but_the_second)
    probes._waiting[path] = False
    assert trial.world.run_until(lambda: path in probes._broken, 10) < 10


@pytest.mark.slow
def test_the_rule_is_broken_if_doctor_finds_nothing(parts, monkeypatch):
    trial = Trial(parts["quorum"], 1)
    monkeypatch.setattr(Findings, "known", lambda _: [])
    trial.suffer(trial.fault("closed-routing", 12))
    assert any("a request" in each for each in trial.violations)


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(3, 20))
def test_a_port_that_closes_just_after_it_has_answered_a_probe_is_found_as_soon_as_any(parts, seed):
    """One round of probes and one test take 6.6 s at most. That leaves the 10 s room for a loaded machine."""
    trial = Trial(parts["quorum"], seed, shape=(1, 1, 1, 2))
    world, (at, to) = trial.world, trial.nodes[-2:]
    probes = world.nodes[at].core.probes.reachability

    def fail_a_request():
        world.command(at, lambda core: core.state.paths.doubt(to, "routing"))

    fail_a_request()
    world.run_until(lambda: Path(to, "routing", "stream") in probes._proved_ns, 5)
    (fault,) = parse_faults(f"closed-routing:{to}@0+9", trial.fleet.regions, seed, 9)
    KINDS[fault.kind].begin(world, fault, [to])
    for _ in range(7):
        fail_a_request()
        world.run(1)
    assert names(fault.kind, [to], doctor(world, at))
