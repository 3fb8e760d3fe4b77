"""Tags, keys and splits between real hubs, one of which runs 0.2.0 and knows none of them."""

import json
from collections import Counter
from contextlib import ExitStack, suppress

import pytest
from release_hubs import Hub, until
from releases import HEAD, install

from mpreg_client import MpregError
from mpreg_client.sync import Client
from mpreg_core.errors import WrongVersionError

pytestmark = [pytest.mark.compat, pytest.mark.timeout(300)]

SHAPE = (
    ("top", "global", "us", None),
    ("eu", "regional", "eu", "top"),
    ("new", "local", "eu", "eu"),
    ("old", "local", "eu", "eu"),
)
V2 = {"version": "2"}


@pytest.fixture(scope="module")
def hubs(tmp_path_factory):
    old = install("b37f0c74", tmp_path_factory.mktemp("release"))
    with ExitStack() as stack:
        made = {}
        for name, tier, region, parent in SHAPE:
            hub = made[name] = Hub(tmp_path_factory.mktemp(name), name, tier)
            hub.config["node"] |= {"region": region, "parent_hub": parent}
            if parent:
                hub.knows(made[parent])
            stack.enter_context(hub).start(old if name == "old" else HEAD)
            hub.wait()
        yield made


@pytest.fixture
def at(hubs):
    with ExitStack() as stack:
        yield {name: stack.enter_context(Client(hub.routing, name=f"at-{name}")) for name, hub in hubs.items()}


def serve(at, hub, service, **how):
    def is_listed():
        with suppress(MpregError):
            return at["top"].request(service, 1, target=f"at-{hub}") and at["new"].request(service, 1)

    at[hub].serve(service, lambda request: hub, **how)
    until(is_listed, f"{service} at {hub} is reached")


@pytest.mark.parametrize(("how", "feature"), [({"tags": V2}, "tags"), ({"key": "user-7"}, "keys")])
def test_an_older_hub_on_the_route_is_named_and_a_newer_one_is_used(at, how, feature):
    serve(at, "old", feature)
    for client in at.values():
        with pytest.raises(WrongVersionError, match=f"old runs a release before 0.3, which has no {feature}") as raised:
            client.request(feature, 1, **how)
        assert raised.value.definite
    serve(at, "new", feature, tags=V2)
    assert {at[hub].request(feature, 1, **how).payload for hub in ("top", "eu", "new") * 5} == {"new"}


def test_an_older_hub_takes_no_instance_with_tags(at):
    with pytest.raises(WrongVersionError, match="has no tags"):
        at["old"].serve("pay", lambda request: 1, tags=V2)


def test_the_instances_of_an_older_hub_get_the_rest_of_a_split(at, hubs):
    def served():
        return Counter(at["new"].request("shop", 1).payload for _ in range(100))

    serve(at, "old", "shop")
    serve(at, "top", "shop", tags=V2)
    at["top"].state.put("mpreg.policy/shop", {"split": [{"tags": V2, "percent": 20}]}, scope="federation")
    until(lambda: served()["top"], "the split is in force")
    assert served() == pytest.approx({"old": 80, "top": 20}, abs=2)
    assert at["old"].request("shop", 1).payload == "old"
    listed = json.loads(HEAD.run(HEAD.mpreg, "services", "shop", "--api", hubs["new"].api, "--output", "json"))
    assert [(it["tags"], it["percent"]) for it in listed["versions"]] == [({}, None), (V2, 20)]
    assert all(it["traffic"]["p99_ms"] for it in listed["versions"])
