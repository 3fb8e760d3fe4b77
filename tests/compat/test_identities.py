"""Hubs and clients of 0.2.0 know neither identities nor roles with grants, and work beside new ones."""

from contextlib import ExitStack
from secrets import token_hex

import pytest
from certificates import Files
from release_hubs import Hub, until
from releases import HEAD, install

from mpreg_client import ForbiddenError, MpregError, tls_context
from mpreg_client.sync import Client

pytestmark = [pytest.mark.compat, pytest.mark.timeout(300)]

SHAPE = (
    ("top", "global", "us", None),
    ("new", "regional", "us", "top"),
    ("old", "regional", "eu", "top"),
    ("below-new", "local", "us", "new"),
    ("below-old", "local", "eu", "old"),
)
ADA = ["ada", ["operator"]]
GRANTS = {"authorization": {"roles": {"blog": {"call": ["#"]}}}}


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    return install("b37f0c74", tmp_path_factory.mktemp("old"))


@pytest.fixture(scope="module")
def hubs(old, tmp_path_factory):
    """A global hub, a new and an old regional hub, and a new local hub below each."""
    secured = {"authentication": {"secret_key": token_hex()}}
    with ExitStack() as stack:
        made = {}
        for name, tier, region, parent in SHAPE:
            hub = made[name] = Hub(tmp_path_factory.mktemp(name), name, tier)
            hub.config["node"] |= {"region": region, "parent_hub": parent}
            hub.config["security"] = secured if name == "old" else secured | GRANTS
            if parent:
                hub.knows(made[parent])
            stack.enter_context(hub).start(old if name == "old" else HEAD)
            hub.wait()
        yield made


def issue(hubs, role):
    config = hubs["new"].folder / "new.yaml"
    return HEAD.run(HEAD.mpreg, "token", "issue", "--role", role, "--subject", "ada", "--config", config).strip()


def test_an_identity_arrives_unless_an_older_hub_is_on_its_way(hubs, old, probe):
    token = issue(hubs, "operator")

    def seen(client, source, target):
        return probe(client, "identities", [hubs[source].routing, hubs[target].routing, token])

    assert seen(HEAD, "below-new", "new") == [ADA] * 4
    assert seen(old, "below-new", "new") == ["no field"] * 4
    assert seen(HEAD, "old", "below-new") == seen(HEAD, "below-new", "old") == [None] * 4
    request, stored, plain, job = seen(HEAD, "below-old", "below-new")
    assert request is stored is job is None
    assert plain in (None, ADA)  # gossip passes the bytes on as they are


def test_an_older_hub_refuses_a_token_of_a_role_with_grants(hubs):
    token = issue(hubs, "blog")
    with Client(hubs["new"].routing, token=token) as client:
        assert client.state.list("") == []
    with pytest.raises(ForbiddenError, match="none of the roles"), Client(hubs["old"].routing, token=token):
        pass


def test_an_older_hub_refuses_a_certificate_of_a_role_with_grants(old, tmp_path):
    files = Files(tmp_path / "tls")

    def connect(role):
        with Client(hub.routing, tls=tls_context(files.ca, *files.client("ada", role)), connect_timeout=3) as client:
            return client.state.list("")

    with Hub(tmp_path, "hub") as hub:
        hub.config["security"] = files.security()
        hub.start(old)
        hub.wait()
        assert connect("viewer") == []
        with pytest.raises(MpregError):
            connect("blog")
        until(lambda: "client/ada/blog" in hub.log(), "the hub says why", 10)
