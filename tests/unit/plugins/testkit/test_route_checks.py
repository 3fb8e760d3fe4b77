"""Each check of gateway routes finds its planted bug."""

import json
import random
import time

import pytest

from mpreg_core import Destination, GatewayRequest, GatewayResponse, GatewayRouteSpec, ReadBody
from mpreg_testkit import check_strategy
from mpreg_testkit.conformance.gateway_route_checks import LARGE_BYTES, LARGE_S

pytestmark = [pytest.mark.slow, pytest.mark.planted]

SEEN = []


def remembers(self, now_ns, request):
    vars(self).setdefault("seen", []).append(request.target)
    return Destination("a")


def counts(self, now_ns, request):
    SEEN.append(1)
    return Destination("a", key=str(len(SEEN)))


def with_body(route):
    return lambda self, now_ns, request: ReadBody() if request.body is None else route(request.body)


def slow(body):
    """Take twice the allowed CPU time for each byte, however fast the machine is."""
    end = time.process_time() + 2 * LARGE_S * len(body) / LARGE_BYTES
    while time.process_time() < end:
        pass
    return Destination("a")


BUGS = {
    "samples are routed": {"matches": lambda self, request: False},
    "hostile input": {"route": with_body(lambda body: Destination(json.loads(body)[0]))},
    "large bodies": {"route": with_body(slow)},
    "errors are rendered": {
        "render_error": lambda self, error: GatewayResponse(400, headers=(("Why", error.message),))
    },
    "memory is bounded": {"route": remembers},
    "purity": {"route": lambda self, now_ns, request: Destination(random.choice("ab"))},
    "determinism": {"route": counts},
}


def verdict(check, methods, body=b'["a"]'):
    sound = {"matches": lambda self, request: True, "route": lambda self, now_ns, request: Destination("a")}
    route = type("Route", (), {"__module__": "mpreg_gateway.routes.built_in", **sound, **methods})
    samples = (GatewayRequest("POST", "/a", body=body),)
    spec = GatewayRouteSpec(name="trial", summary="A test.", create=lambda *_: route(), samples=samples)
    return check_strategy(spec, only=[check], name="trial:SPEC").findings[0].verdict


@pytest.mark.parametrize("check", BUGS)
def test_a_check_fails_with_its_bug_and_not_without(check):
    assert verdict(check, BUGS[check]) == "failed"
    assert verdict(check, {}) != "failed"


def caches(self, now_ns, request):
    if request.body is None:
        return ReadBody()
    return vars(self).setdefault("seen", {}).setdefault(request.body[:99], Destination("a"))


def slow_for_objects(body):
    return slow(body) if body.endswith(b"}") else Destination("a")


@pytest.mark.parametrize(
    ("check", "route"),
    [
        ("hostile input", lambda self, now_ns, request: Destination("a", key=request.caller and request.caller.name)),
        ("large bodies", with_body(slow_for_objects)),
        ("memory is bounded", caches),
    ],
)
def test_a_bug_that_needs_a_caller_or_a_json_object_is_found(check, route):
    assert verdict(check, {"route": route}, b'{"tenant": "a"}') == "failed"


@pytest.mark.parametrize("name", ["host", "path"])
def test_the_built_in_routes_conform(name, mpreg_conformance):
    from mpreg_gateway import plugin

    assert mpreg_conformance(getattr(plugin, name.upper())).passed
