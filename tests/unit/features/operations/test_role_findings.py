"""Every node learns of hubs whose roles differ, and of roles that are not enforced."""

from dataclasses import replace

import pytest
from fleets import formed

from mpreg_core import HealthReport
from mpreg_node.access.authorization import Authorization
from mpreg_node.access.grants import Grants
from mpreg_node.kernel.events import Examined

pytestmark = pytest.mark.slow


@pytest.fixture
def fed(federation):
    fed = formed(federation, settle_s=10, regions=("us", "eu"), hubs=2, clusters=1)
    fed.hubs = [name for name in fed.world.nodes if not name.startswith("c-")]
    return fed


def reload(fed, nodes, service="pay", **how):
    """Give some nodes a role, and return the findings, on which all nodes must agree."""

    def change(core):
        roles = Authorization({"blog": Grants({"call": [service]}, **how)}, {})
        core.state.settings = replace(core.state.settings, authorization=roles)
        core.state.emit(None, Examined(HealthReport("healthy", {})))

    for name in nodes:
        fed.world.command(name, change)
    fed.world.run(10)
    views = [it.core.plugin_features["operations"].views() for it in fed.world.nodes.values()]
    found = [{(it.kind, it.where): it.what for it in each} for each in views]
    assert all(each.keys() == found[0].keys() for each in found)
    return found[0]


def test_a_hub_with_other_roles_or_none_is_reported_until_its_reload(fed):
    ((key, what),) = reload(fed, [it for it in fed.hubs if it != "l-eu-2"]).items()
    assert key == ("different_roles", "regional:eu")
    assert "l-eu-2 (none); l-eu-1" in what
    assert reload(fed, ["l-eu-2"], "other").keys() == {key}
    assert reload(fed, ["l-eu-2"]) == {}
    assert reload(fed, [it for it in fed.hubs if "-eu" in it], "other").keys() == {("different_roles", "global")}


def test_a_node_below_a_hub_counts_only_if_it_has_roles(fed):
    assert reload(fed, fed.hubs) == {}
    assert reload(fed, ["c-us-1-1"], "other").keys() == {("different_roles", "local:l-us-1")}


def test_roles_that_are_not_enforced_are_one_finding(fed):
    assert [*reload(fed, fed.hubs, is_enforced=False).values()] == ["roles are not enforced at g: blog"]
    assert reload(fed, fed.hubs) == {}
