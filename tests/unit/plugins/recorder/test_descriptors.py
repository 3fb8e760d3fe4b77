"""A forked child closes its files, whatever limit the system reports."""

import os

import pytest

from mpreg_recorder.descriptors import FEW_FILES, close_all_but


@pytest.mark.parametrize("limit", [2**63 - 1, 2**31 - 1, -1, FEW_FILES])
def test_all_other_files_are_closed_with_few_system_calls(monkeypatch, limit):
    closed = []
    monkeypatch.setattr(os, "sysconf", lambda _: limit)
    monkeypatch.setattr(os, "closerange", lambda *bounds: closed.append(range(*bounds)))
    with open(os.devnull, "rb") as kept, open(os.devnull, "rb") as other:
        close_all_but(kept.fileno())
        assert [any(file.fileno() in it for it in closed) for file in (kept, other)] == [False, True]
    assert sum(map(len, closed)) <= FEW_FILES
