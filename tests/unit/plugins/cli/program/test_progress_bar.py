"""What a command says while it works for long: only to people, and only until it is done."""

import io
import sys
from threading import Event

import pytest

from mpreg_cli.program import progress_bar as waiting


class Terminal(io.StringIO):
    """Notes when something is written."""

    def __init__(self, is_terminal=True):
        super().__init__()
        self.told, self._is_terminal = Event(), is_terminal

    def isatty(self):
        return self._is_terminal

    def write(self, text):
        self.told.set()
        return super().write(text)


def test_who_waits_hears_what_for_and_the_line_goes_again(monkeypatch):
    monkeypatch.setattr(waiting, "AFTER_S", 0.001)
    monkeypatch.setattr(sys, "stderr", terminal := Terminal())
    with waiting.waiting("testing hub-1"):
        assert terminal.told.wait(10)
    assert terminal.getvalue().partition(waiting.CLEAR)[2].startswith("[")
    assert " s  testing hub-1" in terminal.getvalue()
    assert terminal.getvalue().endswith(waiting.CLEAR)


@pytest.mark.parametrize(
    ("spent_s", "takes_s", "step", "columns", "line"),
    [
        (1, 0, None, 80, "[     ===            ] 1 s  copying"),
        (3.4, 0, None, 80, "[                 ===] 3 s  copying"),
        (4, 0, None, 80, "[              ===   ] 4 s  copying"),
        (5, 20, None, 80, "[=====               ] 5 s  copying"),
        (30, 20, None, 80, "[====================] 30 s  copying"),
        (2, 0, (3, 4), 80, "[==========          ] 3 of 4, 2 s  copying"),
        (5, 20, None, 32, "[=====               ] 5 s  cop"),
    ],
)
def test_the_bar_fills_only_if_the_rest_is_known(spent_s, takes_s, step, columns, line):
    assert waiting.line_of("copying", spent_s, takes_s, step, columns) == line


@pytest.mark.parametrize("is_terminal", [True, False])
def test_what_is_quick_or_in_a_pipe_says_nothing(monkeypatch, is_terminal):
    monkeypatch.setattr(waiting, "AFTER_S", 10 if is_terminal else 0)
    monkeypatch.setattr(sys, "stderr", terminal := Terminal(is_terminal))
    with waiting.waiting("testing hub-1"):
        pass
    assert terminal.getvalue() == ""
