"""The signals that `mpreg serve --port` sends to its server."""

import signal
from unittest.mock import Mock

import anyio
import pytest

from mpreg_cli.services.serve import http_server, terminal


@pytest.fixture
def sent_for(monkeypatch):
    def run(*received):
        async def signals():
            for number in received:
                yield number

        async def handle():
            server = http_server.HttpServer(
                client=None, hubs=(), service="", program=(), host="", port=0, check="", tags={}
            )
            await server._handle_signals(signals(), None, Mock())

        sent = []
        monkeypatch.setattr(http_server, "send", lambda child, number: sent.append(number))
        monkeypatch.setattr(anyio, "current_time", lambda: 0.0)
        anyio.run(handle)
        return sent

    return run


@pytest.mark.parametrize(("sizes", "forwarded"), [("aaa", 2), ("aab", 1), ("abb", 0), (["a", None, None], 2)])
def test_sigwinch_is_forwarded_unless_the_terminal_was_resized(sent_for, monkeypatch, sizes, forwarded):
    monkeypatch.setattr(terminal, "_foreground_size", iter(sizes).__next__)
    assert sent_for(signal.SIGWINCH, signal.SIGWINCH) == [signal.SIGWINCH] * forwarded


def test_a_quick_second_signal_is_a_copy_of_the_first(sent_for):
    assert sent_for(signal.SIGTERM, signal.SIGTERM) == []
