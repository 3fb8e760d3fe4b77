"""How tokens and certificates get roles with grants."""

import time

import pytest
from node_roles import change_roles, security, token
from real_nodes import node, plugins

from mpreg_core.api.identity import client_uri, identify
from mpreg_node import authorization_of
from mpreg_node.api.reload import moves_services

__all__ = ["node", "plugins"]

pytestmark = pytest.mark.anyio


@pytest.fixture
def anyio_backend():
    return "asyncio"


def certified(role):
    names = [("URI", client_uri("planet", "ann", role))]
    return identify({"subjectAltName": names, "notAfter": "Jan  1 00:00:00 2100 GMT"}, "planet")


@pytest.mark.slow
async def test_a_role_may_have_the_name_of_a_providers_group_or_scope(node):
    names = ("/teams/pay", "write:payments", "Pay Team", "pay@example.com")
    hub = node("hub", "global", "eu", security=security({name: {} for name in names}))
    async with hub as hub.api:
        plan = hub.api.plan
        for name in names:
            identity = plan.authenticator.identify(token(hub, name), int(time.time() * 1000))
            assert authorization_of(plan.config).roles_of(identity) == (name,)


@pytest.mark.slow
async def test_a_role_in_viewer_roles_is_a_viewer_by_certificate_too(node):
    given = security({"pay": {}, "blog": {}}, viewer_roles=["pay", "guest"], admin_roles=["root"])
    hub = node("hub", "global", "eu", security=given)
    async with hub as hub.api:
        roles_of = authorization_of(hub.api.plan.config).roles_of
    expected = {"pay": ("viewer", "pay"), "blog": ("blog",), "guest": (), "root": (), "admin": ("admin",)}
    assert {role: roles_of(certified(role)) for role in expected} == expected


async def test_another_roles_claim_restarts_the_listeners_and_other_roles_do_not(node):
    hub = node("hub", "global", "eu", security=security({"pay": {}}))
    async with hub as hub.api:
        before = hub.api.plan
        change_roles(hub, {"blog": {}})
        assert not moves_services(before, hub.api.plan)
        change_roles(hub, {"blog": {}}, roles_claim=["groups"])
        assert moves_services(before, hub.api.plan)
