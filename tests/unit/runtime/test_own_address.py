"""Which of its machine's addresses a node advertises."""

import pytest

from mpreg_core.sockets import network_of
from mpreg_node.runtime import addresses
from mpreg_node.runtime.addresses import OUTSIDE, guess_address

V4, V6 = OUTSIDE
BOTH = (4, 6)


@pytest.mark.parametrize(
    ("contacts", "routes", "interfaces", "versions", "host", "doubt"),
    [
        (["10.0.0.1"], {"10.0.0.1": "10.0.0.2", V4: "192.168.0.2"}, [], BOTH, "10.0.0.2", ""),
        (["127.0.1.1"], {"127.0.1.1": "127.0.0.1", V4: "192.168.0.2"}, [], BOTH, "192.168.0.2", ""),
        (["fd00::1", "10.0.0.1"], {"fd00::1": "fd00::2", "10.0.0.1": "10.0.0.2"}, [], BOTH, "10.0.0.2", ""),
        (["fd00::1"], {"fd00::1": "fd00::2", V4: "10.0.0.2"}, [], BOTH, "fd00::2", ""),
        ([], {V4: "169.254.172.2", V6: "fd00::2"}, [], BOTH, "fd00::2", ""),
        (["169.254.0.1"], {"169.254.0.1": "169.254.0.2", V4: "10.0.0.2"}, [], BOTH, "169.254.0.2", ""),
        ([], {}, ["127.0.0.1", "169.254.0.2", "10.0.0.2", "fd00::2"], BOTH, "10.0.0.2", ""),
        ([], {}, ["127.0.0.1", "169.254.0.2"], BOTH, "169.254.0.2", ""),
        ([], {}, ["10.0.0.2", "172.17.0.1"], BOTH, "10.0.0.2", "set network.advertise_host"),
        ([], {}, ["127.0.0.1", "fe80::1"], BOTH, "127.0.0.1", ""),
        ([], {V6: "fd00::2"}, ["fd00::2"], (4,), "127.0.0.1", "remove network.listen_host"),
    ],
)
def test_the_address_is_one_that_others_can_use(monkeypatch, contacts, routes, interfaces, versions, host, doubt):
    monkeypatch.setattr(addresses, "source_towards", lambda target: routes.get(target, ""))
    monkeypatch.setattr(addresses, "interface_addresses", lambda: interfaces)
    guess = guess_address(contacts, versions)
    assert (guess.host, guess.doubt.rpartition(": ")[2]) == (host, doubt)


def test_ipv4_callers_of_a_dual_stack_port_do_not_share_their_places():
    assert network_of("::ffff:10.0.0.1") == "10.0.0.1"
    assert network_of("fd00::1") == network_of("fd00::2")
