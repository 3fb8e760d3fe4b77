"""Join tokens, and the place that a new hub gets."""

import pytest

from mpreg_core import ConflictError, OverloadedError, UnauthenticatedError
from mpreg_node.api.security.invitations import FAILURES_MAX, VALID_MS, WINDOW_MS, Invitation, Invitations
from mpreg_node.api.security.messages import KnownNode
from mpreg_node.api.security.placement import configuration, default_address, place
from mpreg_node.config.load import read_config
from mpreg_node.config.model import NodeSection
from mpreg_node.config.values import differing
from mpreg_node.security.record import EMPTY, SecurityRecord

LOCAL = Invitation("eu", "local", VALID_MS)
NODES = {
    name: KnownNode(name, tier, name[:2], default_address(f"10.0.0.{number}"), is_present=name != "eu-regional")
    for number, (name, tier) in enumerate(
        {"us-global": "global", "eu-regional": "regional", "eu-local-1": "local"}.items()
    )
}


@pytest.mark.anyio
async def test_a_token_works_once_for_an_hour_also_across_a_restart(tmp_path):
    hub = NodeSection(id="hub", data_dir=str(tmp_path))
    token = await Invitations(hub).create(LOCAL, 0)
    assert token not in (tmp_path / "security/hub.invitations.json").read_text()
    assert Invitations(hub).find(token, "", "a", EMPTY, VALID_MS - 1) == LOCAL
    with pytest.raises(UnauthenticatedError, match="expired at 1970-01-01 01:00 UTC"):
        Invitations(hub).find(token, "", "a", EMPTY, VALID_MS)
    await Invitations(hub).spend(token, "", "eu-local-2", 5)
    with pytest.raises(UnauthenticatedError, match="used already, by eu-local-2"):
        Invitations(hub).find(token, "", "a", EMPTY, 1)


@pytest.mark.anyio
async def test_wrong_tokens_lock_out_their_source_for_a_minute_and_no_other():
    tokens = Invitations(NodeSection(id="hub"))
    token = await tokens.create(LOCAL, 0)
    for _ in range(FAILURES_MAX):
        with pytest.raises(UnauthenticatedError, match="hub did not make this join token"):
            tokens.find("wrong", "", "a", EMPTY, 1)
    with pytest.raises(OverloadedError):
        tokens.find(token, "", "a", EMPTY, 2)
    assert tokens.find(token, "", "b", EMPTY, 2) == tokens.find(token, "", "a", EMPTY, WINDOW_MS) == LOCAL


@pytest.mark.parametrize(
    ("region", "tier", "replaces", "expected"),
    [
        ("eu", "local", "", ("eu-local-2", "eu-regional", None)),
        ("eu", "regional", "", ("eu-standby", "us-global", "eu-regional")),
        ("eu", "regional", "eu-regional", ("eu-regional", "us-global", None)),
        ("ap", "regional", "", ("ap-regional", "us-global", None)),
        ("us", "global", "", ("us-global-2", None, None)),
    ],
)
def test_a_new_hub_gets_a_free_id_and_the_shared_settings(region, tier, replaces, expected):
    security = {
        "authentication": {"secret_key": "0f9c2d7be4a1" * 3, "audience": "a"},
        "authorization": {"listed_roles_only": True, "admin_roles": ["admin"], "roles": {"blog": {"call": ["a.#"]}}},
    }
    data = {"node": {"id": "us-global", "hub_tier": "global"}, "tiers": {"local": {"membership": {"strategy": "phi"}}}}
    own, _ = read_config(
        data=data | {"security": security}, sets=["gossip.fanout=4", "consensus.strategy=raft"], env={}
    )
    new = place(Invitation(region, tier, 0, replaces), "10.0.0.9", NODES)
    config, problems = read_config(data=configuration(new, NODES, own), env={})
    assert (problems, config.node.id, config.node.parent_hub, config.node.stands_by_for) == ([], *expected)
    assert {path[0] for path in differing(own, config)} == {"node", "federation"}


@pytest.mark.parametrize(
    ("invitation", "host", "error"),
    [
        (LOCAL, "10.0.0.0", "is the host of us-global"),
        (LOCAL, "us-global", "is the host of us-global"),
        (Invitation("us", "local", 0), "a", r"expected a region with a regional hub \(eu\), got us"),
        (Invitation("us", "global", 0, "us-global"), "a", "us-global runs"),
    ],
)
def test_no_host_gets_the_name_of_another(invitation, host, error):
    with pytest.raises(ConflictError, match=error):
        place(invitation, host, NODES)


@pytest.mark.anyio
async def test_a_used_token_works_for_the_same_attempt_until_its_hub_is_revoked_or_an_hour_is_over(tmp_path):
    hub = NodeSection(id="hub", data_dir=str(tmp_path))
    token = await (tokens := Invitations(hub)).create(LOCAL, 0)
    await tokens.spend(token, "secret", "eu-local-1", 5)
    before, since = (SecurityRecord(revoked_owners={"node eu-local-1": at_ms}) for at_ms in (4, 5))
    assert Invitations(hub).find(token, "secret", "a", before, 9).used_by == "eu-local-1"
    for attempt, record, now_ms in (
        ("", EMPTY, 9),
        ("other", EMPTY, 9),
        ("secret", since, 9),
        ("secret", EMPTY, VALID_MS),
    ):
        with pytest.raises(UnauthenticatedError):
            tokens.find(token, attempt, "a", record, now_ms)
