"""What `tox -e fuzz` does, without its fuzzer: each known case is played, and a fault is found."""

from importlib import import_module
from pathlib import Path
from random import Random

import msgspec
import pytest

FOLDER = Path(__file__).resolve().parents[2] / "contrib/tools/fuzz"
NAMES = sorted(path.stem for path in (FOLDER / "corpus").glob("*.txt"))


@pytest.fixture(autouse=True)
def scripts(monkeypatch):
    monkeypatch.syspath_prepend(FOLDER)


@pytest.mark.slow_except_first
@pytest.mark.parametrize("name", NAMES)
def test_no_known_case_breaks_a_decoder(name):
    playing, make = import_module("playing"), import_module("targets").TARGETS[name]
    shared = make()
    for inputs in playing.cases(name):
        playing.play(shared if len(inputs) == 1 else make(), inputs)


def test_each_target_has_known_cases():
    assert sorted(import_module("targets").TARGETS) == NAMES


@pytest.mark.slow
def test_the_known_frames_get_behind_the_envelope():
    """They have numbers that come from names and keys. If those change, the frames must be recorded anew."""
    node = import_module("whole_node").WholeNode()
    assert len(node.core.clients) == 1
    for inputs in import_module("playing").cases("node"):
        import_module("playing").play(node, inputs)
    dropped = {dict(key[1])["reason"]: count for key, count in node.core.state.counters.items() if "dropped" in key[0]}
    too_deep = ({"bad_envelope": 1}, {"bad_body": 1})  # where the recursion ends depends on the version of Python
    assert dropped in too_deep, "only the message that is too deep"


class Fragile:
    """Breaks if it gets a 1 some time after a 0."""

    def __init__(self):
        self.got = set()

    def __call__(self, data):
        self.got.add(data)
        assert not (data == b"1" and b"0" in self.got)


@pytest.mark.slow
def test_of_many_inputs_those_are_kept_that_show_the_fault():
    player = import_module("playing").Player(Fragile)
    for data in (b"2", b"0", b"3", b"4", b"5"):
        player(data)
    with pytest.raises(AssertionError):
        player(b"1")
    assert player.fewest() == [b"0", b"1"]


def test_a_changed_message_is_still_a_message():
    mutated, rng = import_module("mutate").mutated, Random(1)
    frame = b"\3" + msgspec.msgpack.encode([1, 2, "client", [2, 1, "pay", b"{}"]])
    changed = {mutated(frame, rng) for _ in range(100)} - {None}
    assert len(changed) > 50
    assert all(msgspec.msgpack.decode(new[1:]) is not msgspec.UNSET for new in changed)
    assert mutated(b"a=1\n[1]", Random(1)).startswith(b"a=1\n")
