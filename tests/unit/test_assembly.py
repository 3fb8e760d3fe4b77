"""From a configuration to the settings of a node."""

import base64

import pytest

from mpreg_core.contracts.members import Address
from mpreg_core.ids import PLANES
from mpreg_core.names import Endpoint
from mpreg_node.assembly import settings_of
from mpreg_node.config.load import read_config
from mpreg_node.plan import NO_KEYS, plan_of
from mpreg_node.plugins.discovery import load_plugins


def test_a_seed_without_a_port_has_the_default_one():
    config, _ = read_config(data={"federation": {"seeds": ["hub-1", "[::1]:7"]}}, env={})
    settings = settings_of(config, dict.fromkeys(PLANES, Endpoint("127.0.0.1", 1)), {}, seed=1)
    assert settings.seeds == (Address("hub-1", membership=8082), Address("::1", membership=7))


KEY = base64.b64encode(bytes(32)).decode()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("security", "host"),
    [
        ({}, "127.0.0.1"),
        ({"authentication": {"secret_key": "x" * 32}}, "127.0.0.1"),  # it is for clients
        ({"gossip_keys": [KEY]}, "0.0.0.0"),
        ({"strangers_are_nodes": True}, "0.0.0.0"),
    ],
)
def test_a_node_without_keys_listens_on_loopback_and_says_so(security, host):
    config, problems = read_config(data={"node": {"id": "a", "hub_tier": "global"}, "security": security}, env={})
    assert not problems
    plan = plan_of(config, load_plugins(), services=False)
    assert plan.host == host
    assert (NO_KEYS in [warning.message for warning in plan.warnings]) == (host == "127.0.0.1")
    address = settings_of(config, dict.fromkeys(PLANES, Endpoint(host, 1)), {}, seed=1).address
    assert address.host == "127.0.0.1" if host == "127.0.0.1" else address.host != "0.0.0.0"


@pytest.mark.parametrize(("port", "is_new"), [(8082, False), (0, True)])
def test_a_node_whose_port_the_system_chooses_is_new(port, is_new):
    config, _ = read_config(data={"network": {"membership_port": port}}, env={})
    assert settings_of(config, dict.fromkeys(PLANES, Endpoint("127.0.0.1", 1)), {}, seed=1).is_new is is_new
