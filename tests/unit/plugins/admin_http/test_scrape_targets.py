"""The targets of nodes that are many or silent."""

from types import SimpleNamespace

import msgspec
import pytest

from mpreg_admin_http.metrics.scrape_targets import ScrapeTarget, ScrapeTargets
from mpreg_client.wire.services import MEMBERS
from mpreg_core import MemberSeen, NoRouteError, NotFoundError, PoolSeen

pytestmark = pytest.mark.anyio


def member(name, status="alive"):
    return MemberSeen(name, "cluster", "eu", status, "hub", "1", 5.0, pool="local:hub", host=f"{name}.example")


class Node:
    """`a` and `b` have a metrics port. The overview has the first member alone."""

    def __init__(self, *members):
        self.members, self.asked = [*members], []

    async def federation(self):
        return [PoolSeen("local:hub", "local", "hub", 5.0, self.members[:1], len(self.members) - 1)]

    async def request(self, service, payload, *, target, **how):
        if service == MEMBERS:
            page = [it for it in self.members if it.id > payload["after"][1]][:2]
            return SimpleNamespace(payload=msgspec.to_builtins(page))
        self.asked.append(target)
        if target not in ("a", "b"):
            raise (NoRouteError if target == "silent" else NotFoundError)("no")
        return SimpleNamespace(payload={"port": 7})


async def ports(targets):
    return {member.id: target.port for member, target in await targets.all()}


async def test_each_node_is_asked_once_and_one_that_cannot_say_gets_the_port_of_this_one():
    node = Node(*map(member, ("a", "b", "embedded")), member("gone", "left"), member("silent"))
    targets = ScrapeTargets(node)
    targets.own = ScrapeTarget(9090)
    assert await ports(targets) == {"a": 7, "b": 7, "embedded": 0, "silent": 9090}
    node.asked.clear()
    node.members[0] = member("a", "failed")
    assert (await ports(targets))["a"] == 7
    assert sorted(node.asked) == ["silent"]
