"""What is said of an error: its cause and its place, whatever wrapped it on the way."""

import pickle

import anyio
import pytest

from mpreg_core.errors import CompactedError, UnavailableError, in_words, place_of

GROUP = ExceptionGroup("unhandled errors in a TaskGroup", [KeyError("x"), ExceptionGroup("inner", [OSError("gone")])])


@pytest.mark.parametrize(
    ("error", "words"),
    [
        (KeyError("x"), "KeyError: 'x'"),
        (SystemExit(), "SystemExit"),
        (GROUP, "KeyError: 'x'; OSError: gone"),
        (ExceptionGroup("", [ValueError("a"), ValueError("a")]), "ValueError: a"),
    ],
)
def test_a_group_is_told_by_the_errors_in_it(error, words):
    assert in_words(error) == words


def test_the_place_is_in_the_code_of_the_plugin_and_not_in_the_library_that_it_called():
    async def within():
        async with anyio.create_task_group():
            anyio.current_time().fromhex("no number")

    with pytest.raises(ExceptionGroup) as caught:
        anyio.run(within)
    assert place_of(caught.value) == f"client/test_errors_in_words.py:{within.__code__.co_firstlineno + 2}"


def test_a_syntax_error_is_in_the_file_that_has_it():
    with pytest.raises(SyntaxError) as caught:
        compile("\ndef f(:", "/home/me/mine/machine.py", "exec")
    assert place_of(caught.value) == "mine/machine.py:2"


@pytest.mark.parametrize("error", [CompactedError(1, 5, 9, where="hub"), UnavailableError("gone", definite=False)])
def test_an_error_passes_between_the_processes_of_a_pool(error):
    copy = pickle.loads(pickle.dumps(error))  # noqa: S301
    assert (type(copy), copy.args, vars(copy)) == (type(error), error.args, vars(error))
