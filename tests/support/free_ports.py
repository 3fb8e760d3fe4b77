"""Ports of loopback for servers that a test starts later, or starts again.

The kernel gives away the ports from 32768 on to whoever asks for any port. A port that was free there a moment ago may
so be taken before the server listens. These are from below, and each process that runs tests has its own.
"""

import os
import random
import socket

WORKER = int(os.environ.get("PYTEST_XDIST_WORKER", "gw7").removeprefix("gw"))
"""Which of the processes that run tests side by side this one is. A lone pytest is the last: it may run too."""

FIRST, OF_EACH, WORKERS_MAX = 10_000, 2_700, 8

_taken: set[int] = set()


def free_ports(count: int) -> list[int]:
    """So many ports in a row that nobody has used yet, for streams and datagrams."""
    own = FIRST + WORKER % WORKERS_MAX * OF_EACH
    for _ in range(1000):
        first = random.randrange(own, own + OF_EACH - count)
        found = range(first, first + count)
        if _taken.isdisjoint(found) and all(map(_is_free, found)):
            _taken.update(found)
            return [*found]
    raise RuntimeError(f"found no {count} free ports in a row")


def _is_free(port: int) -> bool:
    for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
        with socket.socket(socket.AF_INET, kind) as probe:
            try:
                probe.bind(("", port))
            except OSError:
                return False
    return True
