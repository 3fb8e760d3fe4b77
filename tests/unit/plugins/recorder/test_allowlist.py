"""A recording may come from an attacker. It calls nothing but what makes a node."""

import ast
import operator
import os
import pickle
import socket
import subprocess
import sys
from functools import partial

import pytest
from msgspec import msgpack

from mpreg_core import errors
from mpreg_node.kernel.item_store import make_item
from mpreg_node.kernel.kernel import Kernel
from mpreg_recorder import sandbox, serialization
from mpreg_recorder.allowlist import NotAllowedError
from mpreg_recorder.incident import write_test
from mpreg_recorder.input_log import STEP, Segment
from mpreg_recorder.replay import Replay
from mpreg_testkit import Fleet, installed_parts


class Calls:
    """Pickled, this is a call."""

    def __init__(self, function, *given, state=None):
        self.call = (function, given) if state is None else (function, given, state)

    def __reduce__(self):
        return self.call


def name(module, qualified):
    """The bytes of a pickle that names this and nothing else."""
    return b"\x80\x04\x8c%c%b\x8c%c%b\x93." % (len(module), module.encode(), len(qualified), qualified.encode())


HOSTILE = {
    "a process": pickle.dumps(Calls(os.system, "true")),
    "code": pickle.dumps(Calls(eval, "1")),
    "an import": pickle.dumps(Calls(__import__, "os")),
    "a module that starts processes": pickle.dumps(Calls(subprocess.run, "true")),
    "a function by way of a module of mpreg": name("mpreg_node.assembly", "os.system"),
    "a function that a module of a node has imported": name("mpreg_node.kernel.member_table", "intern"),
    "a module of mpreg with files": name("mpreg_node.storage.group_commit", "Journals"),
    "a module of mpreg's tools": name("mpreg_recorder.snapshots", "Snapshot"),
    "all names that a function knows": pickle.dumps(Calls(getattr, make_item, "__globals__")),
    "the same by a function that reads attributes": pickle.dumps(operator.attrgetter("x.__globals__")),
    "a function of a node": pickle.dumps(Calls(make_item, "a/b", b"", "", 0, 0)),
    "another class as an error": pickle.dumps(Calls(errors._restored, dict, ())),
    "a function beside the errors": name("mpreg_core.errors", "place_of"),
    "a change of a class": name("mpreg_node.kernel.state", "NodeState")[:-1] + b"}b.",
    "a change of a function": pickle.dumps(Calls(serialization.fill, make_item, ((), None, None, "x"))),
}


@pytest.mark.parametrize("frozen", HOSTILE.values(), ids=HOSTILE)
def test_a_recording_that_names_or_calls_anything_else_is_refused(frozen):
    with pytest.raises(NotAllowedError):
        serialization.thaw(frozen)


@pytest.mark.parametrize("kind", [errors.ForbiddenError, errors.UnauthenticatedError])
def test_the_error_of_a_refused_token_may_be_in_a_recording(kind):
    thawed = serialization.thaw(serialization.freeze(kind("no", where="hub")))
    assert (type(thawed), str(thawed)) == (kind, "hub: no")


@pytest.fixture(scope="module")
def frozen():
    fleet = Fleet.of_shape(installed_parts(), 1, 0, 0)
    fleet.world.run(1)
    return serialization.freeze(fleet.world.nodes["global-1"].core)


@pytest.mark.slow
@pytest.mark.parametrize(
    "entry",
    [
        ("__init__", 0, (), {}),
        ("bring", 0, (), {}),
        (STEP, 0, [("state/__class__/mro", (), {})]),
        (STEP, 0, [("state/_drops/add", (), {})]),
        (STEP, 0, [("state/counters/clear", (), {})]),
        (STEP, 0, [("state/__class__", 1, None)]),
    ],
)
def test_a_step_calls_only_what_programs_can_call(frozen, entry):
    with pytest.raises(NotAllowedError):
        Replay(frozen).run([Segment(0, msgpack.encode([entry]), 0)])


@pytest.mark.slow
@pytest.mark.parametrize("strategies", [(), ("raft", "phi", "plumtree", "graph"), ("etcd",)])
def test_all_that_a_node_consists_of_may_be_in_a_recording(strategies):
    """If this fails for a new module, the module can reach outside: let the part of a node be in another one."""
    fleet = Fleet.of_shape(installed_parts(*strategies), 1, 1, 1, 1)
    fleet.world.run(5)
    for node in fleet.world.nodes.values():
        assert isinstance(serialization.thaw(serialization.freeze(node.core)), Kernel)


def tried(kept):
    """What a hostile recording may do if it comes to run code of its own: the names of what was refused."""
    acts = {
        "remove a file": kept.unlink,
        "write a file": lambda: kept.write_text("y"),
        "start a process": lambda: os.posix_spawn("/bin/true", ["true"], {}),
        "fork": os.fork,
        "connect": lambda: socket.create_connection(("127.75.0.1", 1)),
        "end a process": lambda: os.kill(os.getppid(), 0),
    }
    assert kept.read_text() == "x"
    refused = []
    for act, do in acts.items():
        try:
            do()
        except PermissionError:
            refused.append(act)
    return [act for act in acts if act not in refused]


@pytest.mark.slow
@pytest.mark.parametrize("wall", ["both", "the kernel alone", "Python alone"])
def test_a_confined_process_reads_and_computes_but_changes_nothing_outside(tmp_path, monkeypatch, wall):
    """Code can get around the wall of Python, so the kernel has one of its own."""
    if wall == "the kernel alone":
        monkeypatch.setattr(sandbox, "_hook", lambda event, given: None)
    if wall == "Python alone":
        monkeypatch.setattr(sandbox, "refuse_all_but_reading", lambda: False)
    kept = tmp_path / "kept"
    kept.write_text("x")
    assert sandbox.run_sandboxed(partial(tried, kept)) == []
    kept.write_text("z")


@pytest.mark.slow
def test_what_ends_the_process_of_a_replay_ends_the_program(capsys):
    def end():
        print("mpreg: it is no recording\x1b[2J", file=sys.stderr)
        raise SystemExit(3)

    with pytest.raises(SystemExit) as ended:
        sandbox.run_sandboxed(end)
    assert (ended.value.code, capsys.readouterr().err) == (3, "mpreg: it is no recording?[2J\n")


def test_nothing_in_a_recording_becomes_code_of_a_test(tmp_path):
    hostile = 'x"""\nimport os\nos.abort()\n"""\\'
    path = tmp_path / "test_it.py"
    fields = dict.fromkeys(("begun", "says", "why", "node", "name"), hostile)
    write_test(path, "it failed", {**fields, "recording": []})
    kinds = [type(each).__name__ for each in ast.parse(path.read_text()).body]
    assert kinds == ["Expr", "ImportFrom", "ImportFrom", "Assign", "Expr", "FunctionDef"]
