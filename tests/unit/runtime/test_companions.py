"""A companion runs from its engine's first question until the engine ends. It is restarted if it fails."""

from types import SimpleNamespace

import anyio
import pytest

from mpreg_core import Backoff
from mpreg_node.kernel.actions import AskOutside
from mpreg_node.runtime import companions as module
from mpreg_node.runtime import supervisor
from mpreg_node.runtime.companions import Companions

pytestmark = pytest.mark.anyio


class Node:
    """A node in the pool `p`, whose engine has this companion."""

    def __init__(self, companion):
        part = SimpleNamespace(strategy="notary", companion=companion)
        stack = SimpleNamespace(consensus=SimpleNamespace(part=part, follows=None))
        self.dropped = 0
        self.state = SimpleNamespace(
            id="n", settings=SimpleNamespace(federation="f"), stacks={"p": stack}, count=self.count
        )

    def count(self, name, **labels):
        assert (name, labels) == ("mpreg_questions_dropped_total", {"pool": "p"})
        self.dropped += 1


async def test_questions_reach_the_companion_and_answers_the_engine():
    heard, done = [], anyio.Event()

    async def companion(context):
        assert (context.node, context.federation, context.pool) == ("n", "f", "p")
        async for question in context.questions:
            context.answer(f"re: {question}")

    def answered(pool, answer):
        heard.append((pool, answer))
        if len(heard) == 2:
            done.set()

    async with anyio.create_task_group() as tasks:
        node, companions = Node(companion), Companions(tasks, answered)
        for question in ("a", "b"):
            companions.ask(node, AskOutside("p", question))
        with anyio.fail_after(5):
            await done.wait()
        tasks.cancel_scope.cancel()
    assert heard == [("p", "re: a"), ("p", "re: b")]


@pytest.mark.usefixtures("virtual_clock")
async def test_a_companion_that_fails_starts_again_and_gets_what_waits(monkeypatch, caplog):
    monkeypatch.setattr(supervisor, "RESTART_S", Backoff(0.001, supervisor.RESTART_S.limit))
    seen, done = [], anyio.Event()

    async def companion(context):
        async for question in context.questions:
            seen.append(question)
            if question == "a":
                raise ConnectionError("no route")
            done.set()

    async with anyio.create_task_group() as tasks:
        node, companions = Node(companion), Companions(tasks, None)
        for question in ("a", "b"):
            companions.ask(node, AskOutside("p", question))
        with anyio.fail_after(5):
            await done.wait()
        tasks.cancel_scope.cancel()
    assert seen == ["a", "b"]
    assert "service notary of pool p failed: ConnectionError: no route" in caplog.text


@pytest.mark.slow_except_first
async def test_a_companion_ends_with_its_engine_and_its_late_answers_are_dropped():
    heard, ended, lives = [], anyio.Event(), []

    async def companion(context):
        lives.append(context)
        try:
            async for _ in context.questions:
                context.answer(len(lives))
        finally:
            context.answer("late")
            ended.set()

    async with anyio.create_task_group() as tasks:
        node, companions = Node(companion), Companions(tasks, lambda pool, answer: heard.append(answer))
        companions.ask(node, AskOutside("p", None))  # it never asked anything
        companions.ask(node, AskOutside("p", "a"))
        await anyio.wait_all_tasks_blocked()
        companions.ask(node, AskOutside("p", None))
        with anyio.fail_after(5):
            await ended.wait()
        companions.ask(node, AskOutside("p", "b"))  # the node is in the pool again
        await anyio.wait_all_tasks_blocked()
        node.state.stacks.clear()
        companions.ask(node, AskOutside("p", None))
        companions.ask(node, AskOutside("p", "c"))  # asked and left in one step
        tasks.cancel_scope.cancel()
    assert heard == [1, 2]


async def test_questions_that_find_no_room_are_dropped_and_counted(monkeypatch):
    monkeypatch.setattr(module, "QUESTIONS_MAX", 2)
    async with anyio.create_task_group() as tasks:
        node, companions = Node(lambda context: anyio.sleep_forever()), Companions(tasks, None)
        for number in range(5):
            companions.ask(node, AskOutside("p", number))
        tasks.cancel_scope.cancel()
    assert node.dropped == 3
