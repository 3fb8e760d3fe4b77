"""The mistakes that `tox -e mutants` plants."""

from importlib import import_module
from inspect import isawaitable
from pathlib import Path
from types import coroutine

import pytest

from mpreg_core.ids import NodeId
from mpreg_node.kernel.member_table import MemberTable

ROOT = Path(__file__).resolve().parents[2]


@pytest.fixture(autouse=True)
def scripts(monkeypatch):
    monkeypatch.syspath_prepend(ROOT / "contrib/tools")


def mistakes(line):
    source = f"def function(self, a, b, logger):\n    {line}\n    return a\n".encode()
    found = import_module("mutations").Finder("file.py", source).changes()
    return {change.apply(source).decode().splitlines()[1].strip() for change in found}


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("b = a < 1", {"b = a <= 1", "b = a < 2"}),
        ("b = a is not None", {"b = a is None"}),
        ("b = a and self.b", {"b = a or self.b", "b = True and self.b", "b = a and True"}),
        ("b = min(a, b) - a", {"b = max(a, b) - a", "b = min(a, b) + a", "if False: b = min(a, b) - a"}),
        ("a = 2 if b else self.a", {"a = 3 if b else self.a", "a = 2 if not (b) else self.a"}),
        ("self.bytes -= b", {"if False: self.bytes -= b"}),
        ("self.é.discard(a, wait=True)", {"if False: self.é.discard(a, wait=True)", "self.é.discard(a, wait=False)"}),
        ("raise ValueError(f'{a + 1}')", {"if False: raise ValueError(f'{a + 1}')"}),
        ("b: int = 2", {"b: int = 3"}),
        ("b = self.now_ns + 1 >= a", {"b = self.now_ns + 1 < a", "b = self.now_ns - 1 >= a"}),
        ("b = a", set()),
        ("assert a == 1", set()),
        ("raise AssertionError(a + 1)", set()),
        ("logger.info('%s', a + 1)", set()),
    ],
)
def test_a_line_has_these_mistakes(line, expected):
    assert mistakes(line) == expected


@pytest.mark.slow
def test_a_mistake_gets_into_the_function_in_memory_and_not_into_its_file(monkeypatch):
    mutations, path = import_module("mutations"), ROOT / "plugins/mpreg-node/mpreg_node/kernel/member_table.py"
    before = path.read_bytes()
    code = mutations.Code([path])
    for functions in code.functions.values():
        for function in functions:
            monkeypatch.setattr(function, "__code__", function.__code__)  # put back after the test
    changes = mutations.Finder("plugins/mpreg-node/mpreg_node/kernel/member_table.py", before).changes()
    code.plant(next(change for change in changes if change.function[1] == "member"))
    with pytest.raises(AttributeError):
        MemberTable(NodeId("here")).member(NodeId("unknown"))
    assert path.read_bytes() == before


def test_new_code_of_an_awaitable_generator_is_awaitable():
    @coroutine
    def old():
        yield

    def new():
        yield

    import_module("mutations").give(old, new.__code__)
    assert isawaitable(old())


def test_a_mistake_survives_if_no_test_gets_there():
    assert import_module("mutants").passes(session=None, items=[], seen={})


def test_each_part_has_its_tests():
    for part, tests in import_module("mutants").PARTS.items():
        assert (ROOT / part).exists(), part
        assert all(list(ROOT.glob(pattern)) for pattern in tests.split()), tests
