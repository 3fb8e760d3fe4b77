"""The dashboard of a node that is all in memory, served from a thread of its own for tests in a browser."""

from contextlib import contextmanager
from types import SimpleNamespace

import anyio
import pytest
from anyio.from_thread import start_blocking_portal

from mpreg_admin_http.options import AdminHttpOptions
from mpreg_admin_http.plugin import SPEC
from mpreg_core import MemberSeen, PoolSeen
from mpreg_node.builtin.operations.calls import CallGroup, FederationCalls, NodeCalls, Point
from mpreg_node.kernel.call_counts import STEPS, Load


@pytest.fixture
def served(node, context_of):
    """The service in a thread of its own: `with served() as running`, which has its `url` and `say(event)`."""

    @contextmanager
    def serving(port=0):
        with start_blocking_portal() as portal:
            scope = portal.call(anyio.CancelScope)

            async def run(*, task_status):
                with scope:
                    await SPEC.run(context_of(node, ports={"http": port}), AdminHttpOptions(), task_status)

            ended, bound = portal.start_task(run)
            try:
                say = lambda event: portal.call(node.emit, event)  # noqa: E731
                yield SimpleNamespace(url=f"http://{bound['http']}/", port=bound["http"].port, say=say)
            finally:
                portal.call(scope.cancel)
                ended.result(20)

    return serving


def seen(id, tier="cluster", status="alive", parent="a"):
    return MemberSeen(id, tier, "eu", status, parent, "0.1.0", 4.0)


def called(node, name, **missing):
    """Let the node report 200 calls from `a` in eu. The service, its caller and its instance at `a` have this name."""
    ends = (("a", name, "", 100), ("a", name, "handler_failed", 20), ("u", "far", "", 40), ("a", "", "overloaded", 40))
    groups = [CallGroup(name, "a", name, at, instance, code, [(44, count)]) for at, instance, code, count in ends]
    history = [Point(30, [(44, 100)], Load(3, 1, 4))] * STEPS
    node.calls = FederationCalls(1e9, {"a": "eu", "u": "us"}, [NodeCalls(groups, history)], **missing)


def show(node, *members, unlisted=0):
    """Let the node tell of a federation: `a`, a local hub, and these members below it."""

    async def federation():
        return [PoolSeen("local:a", "local", "a", 5.0, [seen("a", "local", parent=None), *members], unlisted)]

    node.federation = federation
