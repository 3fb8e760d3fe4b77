"""What a cluster may look like: each bound, and the field that an error names."""

from math import inf, nan
from typing import Any

import pytest
from msgspec.structs import replace

from mpreg_client.wire.instance_checks import check_instance
from mpreg_core.api.clusters import Cluster, Coordinates
from mpreg_core.errors import InvalidInputError

GOOD = Cluster(id="c1", services=("web",), endpoints=("http://a:1",), coordinates=Coordinates(1, 2), tags={"a": "b"})


@pytest.mark.parametrize(
    ("bad", "text"),
    [
        (replace(GOOD, id=""), "expected an instance id"),
        (replace(GOOD, id="a b"), "got 'a b'"),
        (replace(GOOD, node="-n"), "node"),
        (replace(GOOD, services=()), "services: expected 1 to 128, got 0"),
        (replace(GOOD, services=tuple(f"s{n}" for n in range(129))), "services: expected 1 to 128, got 129"),
        (replace(GOOD, services=("web", "no/slash")), "got 'no/slash'"),
        (replace(GOOD, endpoints=("x",) * 17), "endpoints: expected at most 16, got 17"),
        (replace(GOOD, endpoints=("",)), "endpoints"),
        (replace(GOOD, endpoints=("x" * 257,)), "endpoints"),
        (replace(GOOD, endpoints=("http://a\n",)), "endpoints"),
        (replace(GOOD, endpoints=("http://a", "node-7")), "endpoints: expected http://host:port/path .* got 'node-7'"),
        (replace(GOOD, endpoints=("ftp://a/",)), "endpoints"),
        (replace(GOOD, endpoints=("http:///a",)), "endpoints"),
        (replace(GOOD, endpoints=("http://[::1/",)), "endpoints"),
        (replace(GOOD, endpoints=("http://a:65536/",)), "endpoints"),
        (replace(GOOD, endpoints=("http://a:0/",)), "endpoints"),
        (replace(GOOD, tags={f"t{n}": "" for n in range(17_000)}), "expected at most 131072 bytes"),
        (replace(GOOD, tags={"zone": "x" * 129}), "128 bytes, got 129"),
        (replace(GOOD, tags={"": "x"}), "tags"),
        (replace(GOOD, capacity=0.0), "capacity"),
        (replace(GOOD, capacity=inf), "capacity"),
        (replace(GOOD, capacity=nan), "capacity"),
        (replace(GOOD, ttl=0.0), "ttl: expected seconds above 0"),
        (replace(GOOD, ttl=nan), "ttl"),
        *(
            (replace(GOOD, concurrency=it), "concurrency: expected a positive integer")
            for it in (0, -1, 1.5, True, "8")
        ),
        (replace(GOOD, check_interval=0.9), "check_interval: expected 1 to 3600 seconds, got 0.9"),
        (replace(GOOD, check_interval=3601.0), "check_interval"),
        (replace(GOOD, check="http"), "check: expected an address"),
        (replace(GOOD, check="tcp:"), "check: expected an address"),
        (replace(GOOD, check="http:///"), "check: expected an address"),
        (replace(GOOD, check="://a"), "check: expected an address"),
        (replace(GOOD, check="http://a\n"), "check: expected an address"),
        (replace(GOOD, check="http://" + "a" * 250), "check: expected an address"),
        (replace(GOOD, check="tcp://host"), "check: expected tcp://host:port"),
        (replace(GOOD, check="tcp:host:80"), "check: expected tcp://host:port"),
        (replace(GOOD, check="grpc://host:65536/x"), "check: expected grpc://host:port"),
        (replace(GOOD, check="grpc://host:0/x"), "check: expected grpc://host:port"),
        (replace(GOOD, check="grpcs://host/x"), "check: expected grpcs://host:port"),
        (replace(GOOD, load=-0.1), "load"),
        (replace(GOOD, load=inf), "load"),
        (replace(GOOD, load=nan), "load"),
        (replace(GOOD, coordinates=Coordinates(90.1, 0)), "coordinates"),
        (replace(GOOD, coordinates=Coordinates(0, nan)), "coordinates"),
        (replace(GOOD, status="fine"), "status: expected healthy, degraded, unhealthy, got 'fine'"),
    ],
)
def test_a_description_out_of_bounds_is_refused_by_name(bad: Cluster, text: str) -> None:
    with pytest.raises(InvalidInputError, match=text):
        check_instance(bad)


@pytest.mark.parametrize(
    "good",
    [
        {"node": "n" * 63, "services": tuple(f"s{n}" for n in range(128)), "endpoints": ("http://" + "x" * 249,) * 16},
        {"tags": {f"t{n}": "x" * 128 for n in range(16)}, "capacity": 1e12, "load": 1e6, "ttl": 1e8},
        {"coordinates": Coordinates(-90, 180), "status": "unhealthy", "check_interval": 3600.0},
        {"coordinates": Coordinates(90, -180), "check_interval": 1.0, "check": "http://" + "a" * 249},
        {"check": "tcp://host:65535"},
        {"check": "grpc://host:1/service"},
        {"check": "command:/bin/true"},
        {"check": "a-scheme-of-a-plugin://x"},
    ],
)
def test_a_description_may_go_to_each_bound(good: dict[str, Any]) -> None:
    check_instance(replace(GOOD, **good))
