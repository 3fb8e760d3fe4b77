"""Regions with long links, on the test bed of `tests/support/network_hosts.py`. Needs root and iproute2."""

import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from three_nodes.trio import Unavailable

if TYPE_CHECKING:
    from slow_switch import Way

HOSTS = {"us": "10.87.0.1", "eu": "10.87.0.2"}
"""The test bed's addresses for two regions."""

LARGE_MTU = 65_000
"""Large packets keep the switch's CPU time small. It shares the machine with what is measured."""


class Site(NamedTuple):
    """The address of a region's servers, and the words before a command that is to run there."""

    host: str
    prefix: tuple[str, ...] = ()


LOOPBACK = Site("127.0.0.1")


class Network(NamedTuple):
    """The regions and their links. `sent_bytes` counts the IP bytes from the first region to the second."""

    sites: dict[str, Site]
    way: Way
    sent_bytes: Callable[[], int]


@contextmanager
def distant_regions(regions: Sequence[str], round_trip_ms: float, mtu: int = 1500, **link: float) -> Iterator[Network]:
    """Yield the network, and keep the calling thread in the first region. `link` has fields of `Way`."""
    sys.path.append(str(Path(__file__).parents[3] / "tests/support"))
    import pytest  # the measured programs import this module too, and need none of these
    from namespaces import inside
    from network_hosts import ip, regions_of
    from slow_switch import Way

    way = Way(round_trip_ms / 2, **link)
    with ExitStack() as stack:
        try:
            hosts = stack.enter_context(regions_of({region: [region] for region in regions}, way))
        except pytest.skip.Exception as reason:
            raise Unavailable(str(reason)) from None
        for namespace in hosts.of.values():
            if complaint := ip("-n", namespace, "link", "set", "eth0", "mtu", str(mtu)):
                raise Unavailable(f"cannot set an MTU of {mtu}: {complaint}")
        stack.enter_context(inside(hosts.of[regions[0]]))
        sites = {it: Site(hosts.address(it), ("ip", "netns", "exec", hosts.of[it])) for it in regions}
        yield Network(sites, way, lambda: hosts.traffic(*regions[:2]).bytes)


@contextmanager
def two_regions(round_trip_ms: float) -> Iterator[dict[str, Site]]:
    """Yield the sites `us` and `eu`, with a delay and no cap. Without a delay, both are loopback."""
    if not round_trip_ms:
        yield dict.fromkeys(HOSTS, LOOPBACK)
        return
    with distant_regions(list(HOSTS), round_trip_ms, LARGE_MTU) as network:
        yield network.sites
