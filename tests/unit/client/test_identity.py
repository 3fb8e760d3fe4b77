"""Who somebody is by certificate."""

import pytest

from mpreg_core.api.identity import Identity, identify
from mpreg_core.errors import ForbiddenError

ENDS = "Nov 30 12:00:00 2036 GMT"
ENDS_MS = 2_111_659_200_000


def certificate(*uris, **names):
    subject = [("URI", uri) for uri in uris] + [("DNS", name) for name in names.get("dns", ())]
    return {"subject": ((("commonName", "spiffe://mpreg/node/g"),),), "notAfter": ENDS, "subjectAltName": subject}


@pytest.mark.parametrize(
    ("shown", "who"),
    [
        (None, None),
        ({}, None),
        (certificate("spiffe://mpreg/node/hub-1"), Identity("node hub-1", "admin", ENDS_MS, is_node=True)),
        (
            certificate("spiffe://mpreg/node/hub-1/local"),
            Identity("node hub-1", "admin", ENDS_MS, is_node=True, tier="local"),
        ),
        (certificate("spiffe://mpreg/client/bill/viewer"), Identity("bill", "viewer", ENDS_MS)),
        (certificate("spiffe://mpreg/client/ops/admin", dns=["x"]), Identity("ops", "admin", ENDS_MS)),
    ],
)
def test_the_one_name_in_a_certificate_says_who_that_is(shown, who):
    assert identify(shown, "mpreg") == who


@pytest.mark.parametrize(
    "uris",
    [
        [],
        ["spiffe://moon/node/hub-1"],
        ["https://mpreg/node/hub-1"],
        ["spiffe://mpreg/node/a", "spiffe://mpreg/node/b"],
        ["spiffe://mpreg/node/"],
        ["spiffe://mpreg/node/a/b"],
        ["spiffe://mpreg/client/bill"],
        ["spiffe://mpreg/client//viewer"],
        ["spiffe://mpreg/client/bill/"],
        ["spiffe://mpreg/client/bill/blog,admin"],
        ["spiffe://mpreg/region/eu"],
        ["spiffe://mpreg"],
        ["nonsense"],
        ["spiffe://[::/node/a"],
    ],
)
def test_any_other_name_is_nobodys(uris):
    with pytest.raises(ForbiddenError):
        identify(certificate(*uris, dns=["hub-1"]), "mpreg")


def test_another_role_name_gives_no_built_in_role():
    who = identify(certificate("spiffe://mpreg/client/bill/root"), "mpreg")
    assert (who.role, who.claimed) == ("none", ("root",))


def test_a_client_that_does_not_say_which_federation_takes_any():
    assert identify(certificate("spiffe://moon/node/hub-1"), "").is_node
