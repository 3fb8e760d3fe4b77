"""Whatever neighbours and programs do, each request ends once and in time, and its caller is told no untruth."""

from random import Random

import pytest

from mpreg_core.units import NEVER_NS, NS_PER_MS
from mpreg_node.features.requests.lifecycle.frames import ReplyFrame, RequestFrame

CODES = ["", "", "not_found", "handler_failed", "no_route", "timeout", "unavailable", "overloaded"]
TIMEOUT_MS = 500


class Asked:
    """A request of this node's program, as a careful observer would follow it."""

    def __init__(self, now_ns, idempotent):
        self.begun_ns = now_ns
        self.idempotent = idempotent
        self.at = set()  # nodes that have it now
        self.may_have_run = False
        self.outcome = None


class Observer:
    def __init__(self, desk, rng):
        self.desk = desk
        self.rng = rng
        self.asked = {}

    def sees(self, done):
        for to, message in done:
            if to == "caller":
                asked = self.asked[message.id]
                assert asked.outcome is None, "told twice"
                assert self.desk.now_ns - asked.begun_ns <= TIMEOUT_MS * NS_PER_MS
                asked.outcome = message
                if message.code:
                    assert message.delivered == (asked.may_have_run or bool(asked.at)), message
            elif isinstance(message, RequestFrame) and message.id in self.asked:
                asked = self.asked[message.id]
                assert to not in asked.at, "it has the request already"
                assert asked.idempotent or not (asked.at or asked.may_have_run), "it might run twice"
                asked.at.add(to)

    def open(self):
        return [id for id, asked in self.asked.items() if asked.outcome is None]

    def asks(self):
        idempotent = self.rng.random() < 0.5
        hedge_ns = self.rng.choice([0, 50]) * NS_PER_MS * idempotent
        ids = []

        def ask(requests):
            ids.append(
                requests.ask(
                    self.desk.tell, "pay", b"1", TIMEOUT_MS * NS_PER_MS, idempotent=idempotent, hedge_ns=hedge_ns
                )
            )
            self.asked[ids[0]] = Asked(self.desk.now_ns, idempotent)

        self.sees(self.desk.does(ask))

    def is_answered(self):
        for id in self.open():
            asked = self.asked[id]
            if asked.at and self.rng.random() < 0.5:
                source, code = self.rng.choice(sorted(asked.at)), self.rng.choice(CODES)
                delivered = code in ("", "not_found", "handler_failed") or self.rng.random() < 0.5
                asked.at.remove(source)
                asked.may_have_run |= delivered
                reply = ReplyFrame(id=id, code=code, payload=b"2", where=source, path=(), delivered=delivered)
                self.sees(self.desk.does(lambda requests, source=source, reply=reply: requests.on_reply(source, reply)))

    def loses_a_node(self):
        node = self.rng.choice(["a", "b", "r-us"])
        for id in self.open():
            asked = self.asked[id]
            if node in asked.at:
                asked.at.remove(node)
                asked.may_have_run = True
        self.sees(self.desk.loses(node))

    def waits(self):
        """The node wakes up whenever a deadline is due."""
        left_ms = self.rng.choice([1, 20, 60, 200])
        while left_ms:
            due_ns = self.desk.core.requests.admission.due_ns
            next_ms = max(0, due_ns - self.desk.now_ns) // NS_PER_MS
            self.desk.now_ns += min(left_ms, next_ms) * NS_PER_MS
            self.sees(self.desk.does(lambda requests: requests.on_deadline()))  # no other timer: nobody is missed
            left_ms -= min(left_ms, next_ms)


@pytest.mark.slow_except_first
@pytest.mark.parametrize("seed", range(6))
def test_each_request_ends_once_and_in_time_and_no_caller_is_told_an_untruth(desk, seed):
    rng = Random(seed)
    observer = Observer(desk, rng)
    steps = [observer.asks, observer.is_answered, observer.waits] * 2 + [observer.loses_a_node]
    for _ in range(400):
        rng.choice(steps)()
    while observer.open():
        observer.waits()
    assert (len(desk.core.requests), [*desk.core.requests.admission._timers.pop_due(NEVER_NS)]) == (0, [])
    codes = {asked.outcome.code for asked in observer.asked.values()}
    assert codes >= {"", "timeout", "no_route"}
