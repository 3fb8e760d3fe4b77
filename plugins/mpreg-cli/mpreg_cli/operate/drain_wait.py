"""Waits until a draining node is empty: no requests, clients, child nodes, instances or leadership."""

import time
from collections.abc import Callable

from mpreg_cli.common.http import Answer, NodeHttp

LOOK_S = 0.25
QUIET_S = 10.0
"""The wait ends after this long without requests or progress: the remaining work has nowhere to move."""


def empty(node: NodeHttp, within_s: float, tell: Callable[[str], None]) -> Answer:
    """Wait until a draining node is empty, and return its last response. `tell` is called at each change."""
    ends = changed = time.monotonic()
    ends += within_s
    before: Answer = {}
    while True:
        answer = node.get("/api/drain")
        left, now = answer["left"], time.monotonic()
        if left != before:
            before, changed = left, now
            if left:
                tell(f"remaining: {in_words(left)}")
        if not left or now >= ends or (not left.get("requests") and now - changed >= QUIET_S):
            return answer
        time.sleep(LOOK_S)


def in_words(left: Answer) -> str:
    """Describe the remaining work in one line: `3 requests, 2 clients, nodes c1 c2`."""
    counted = [(left[name], name) for name in ("requests", "clients", "messages") if name in left]
    parts = [f"{count} {name if count > 1 else name[:-1]}" for count, name in counted]
    named = {"nodes": "nodes", "clusters": "instances", "leads": "the leadership of"}
    return ", ".join(parts + [f"{word} {' '.join(left[name])}" for name, word in named.items() if name in left])
