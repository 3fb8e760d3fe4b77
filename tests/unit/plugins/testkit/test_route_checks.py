"""Each check of gateway routes finds its planted bug."""

import json
import random

import pytest

from mpreg_core import Destination, GatewayRequest, GatewayResponse, GatewayRouteSpec, ReadBody
from mpreg_testkit import check_strategy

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


BUGS = {
    "samples are routed": {"matches": lambda self, request: False},
    "hostile input": {"route": with_body(lambda body: Destination(json.loads(body)[0]))},
    "large bodies": {
        "route": with_body(lambda body: Destination("a", key=str(sum(str(it).count("1") for it in body))))
    },
    "errors are rendered": {
        "render_error": lambda self, error: GatewayResponse(400, headers=(("Why", error.message),))
    },
    "memory is bounded": {"route": remembers},
    "purity": {"route": lambda self, now_ns, request: Destination(random.choice("ab"))},
    "determinism": {"route": counts},
}


def verdict(check, methods):
    sound = {"matches": lambda self, request: True, "route": lambda self, now_ns, request: Destination("a")}
    route = type("Route", (), {"__module__": "mpreg_gateway.routes.built_in", **sound, **methods})
    samples = (GatewayRequest("POST", "/a", body=b'["a"]'),)
    spec = GatewayRouteSpec(name="trial", summary="A test.", create=lambda *_: route(), samples=samples)
    return check_strategy(spec, only=[check], name="trial:SPEC").findings[0].verdict


@pytest.mark.parametrize("check", BUGS)
def test_a_check_fails_with_its_bug_and_not_without(check):
    assert verdict(check, BUGS[check]) == "failed"
    assert verdict(check, {}) != "failed"


@pytest.mark.parametrize("name", ["host", "path"])
def test_the_built_in_routes_conform(name, mpreg_conformance):
    from mpreg_gateway import plugin

    assert mpreg_conformance(getattr(plugin, name.upper())).passed
