"""Edge cases of `Access`, and of the rules for keys and events."""

from types import SimpleNamespace

import pytest
from msgspec import structs

from mpreg_client.wire.frames import ClientRequest
from mpreg_core import ForbiddenError, Identity, NotFoundError, StateEntry
from mpreg_node.access.authorization import BUILT_IN, Authorization
from mpreg_node.access.enforcement import Access
from mpreg_node.access.grants import Grants
from mpreg_node.api.access.event_access import ABOUT_INSTANCES, may_see_event
from mpreg_node.api.access.key_access import as_written, require_shown, require_write
from mpreg_node.features.clients.access import RULES

ENTRY = StateEntry(key="key", value="hidden", version="1", revision=1, policy="consensus", scope="pool")


def access(grants, *others, is_enforced=True):
    rules = Authorization({"team": Grants(grants, is_enforced=is_enforced), "strict": Grants({})}, BUILT_IN.aliases)
    identity = Identity("ada", "none", claimed=("team", *others), is_token=True)
    return Access(identity, "client", "", lambda: rules, lambda _: None)


def test_a_name_with_thousands_of_body_prefixes_is_decided():
    key = "mpreg.policy/" + "body.body-parts.0f." * 2_000
    assert [access({"call": ["pay"]}).may("read", key + name) for name in ("pay", "blog")] == [True, False]


def test_the_strongest_built_in_role_counts():
    assert access({}, "viewer", "operator").roles == ("operator", "team")


def test_one_role_without_enforcement_allows_what_an_operator_may_and_no_more():
    loose = access({"subscribe": ["blog"]}, "strict", is_enforced=False)
    loose.require_role("operator", "this")
    assert loose.topics("#") == ("#",)
    with pytest.raises(ForbiddenError):
        loose.require_role("admin", "that")


def test_the_view_changes_with_grants_and_with_enforcement():
    assert len({access({}).view, access({"call": ["a"]}).view, access({}, is_enforced=False).view}) == 3


def test_a_refusal_can_hide_the_name():
    with pytest.raises(ForbiddenError) as refusal:
        access({}).require("serve", "hidden", "using this id")
    assert "hidden" not in refusal.value.message


def test_neither_count_nor_write_shows_a_value():
    with pytest.raises(ForbiddenError):
        require_shown(access({"count": [""]}), ENTRY)
    assert "hidden" not in repr(as_written(access({"write": [""]}), structs.replace(ENTRY, conflicts=("hidden",)), 1))


@pytest.mark.anyio
async def test_deleting_a_counter_needs_count_in_the_counters_scope():
    class Keys:
        async def get(self, key, scope="federation", consistency=None):
            if scope != "pool":
                raise NotFoundError(key)
            return structs.replace(ENTRY, policy="counter")

    await require_write(access({"count": [""]}), Keys(), "key", "pool")
    with pytest.raises(ForbiddenError):
        await require_write(access({"write": [""]}), Keys(), "key", "pool")


def test_an_event_is_hidden_unless_all_that_it_names_is_granted():
    blog, event = access({"call": ["blog"]}), {"type": min(ABOUT_INSTANCES)}
    assert [may_see_event(blog, event, it) for it in (["blog"], ["blog", "pay"], [])] == [True, False, False]
    assert not may_see_event(blog, {"type": "OfAPlugin"})


def test_a_cached_grant_expires_with_the_token():
    blog = access({"call": ["pay"]})
    session = SimpleNamespace(access=blog, identity=Identity("ada", "none", expires_ms=1_000), granted={})
    RULES[ClientRequest](session, ClientRequest(1, "pay", b"1", 1), "hub")
    assert session.granted == {"pay": 1_000_000_000}
