"""The section `security` says who signs tokens, and what roles are called in them."""

import json
import sys
import time

import pytest

from mpreg_core.errors import ConfigError, ForbiddenError
from mpreg_node.config.load import read_config
from mpreg_node.config.model import AuthorizationSection
from mpreg_node.security.jwt import Tokens
from mpreg_node.security.overlay import with_roles
from mpreg_node.security.tokens import tokens_of

SECRET = "0123456789abcdef0123456789abcdef"


def configured(**security):
    config, problems = read_config(data={"security": security}, env={})
    assert not problems
    return tokens_of(config)


def test_the_configuration_says_who_signs_and_what_roles_are_called():
    jwt_method = {"method": "jwt", "secret_key": SECRET, "issuer": "issuer"}
    assert configured() is None
    assert configured(authentication={"method": "none"}) is None
    theirs, now_s = Tokens("mpreg", issuer="issuer", secret=SECRET), int(time.time())
    token = theirs.issue("bill", "reader", now_s, 60)
    tokens = configured(authentication=jwt_method, authorization={"viewer_roles": ["reader"]})
    assert tokens.identify(token, now_s * 1000).role == "viewer"
    assert tokens.names == ["admin", "operator", "reader", "viewer"]
    everyone = configured(authentication=jwt_method, authorization={"rbac_enabled": False})
    assert everyone.identify(token, now_s * 1000).role == "admin"


def test_a_node_without_the_extra_for_tokens_says_what_to_install(monkeypatch):
    data = {"security": {"authentication": {"method": "jwt", "secret_key": "s" * 32}}}
    config, _ = read_config(data=data, env={})
    monkeypatch.setitem(sys.modules, "mpreg_node.security.jwt", None)
    with pytest.raises(ConfigError, match=r"security.authentication.method: .*mpreg-node\[jwt\]'"):
        tokens_of(config)


@pytest.mark.parametrize("listed", [{"admin_roles": ["boss"]}, {"operator_roles": ["boss"]}])
def test_with_listed_roles_only_no_other_name_counts(listed):
    tokens = configured(authentication={"secret_key": SECRET}, authorization=listed | {"listed_roles_only": True})
    assert tokens.identify(tokens.issue("ann", "boss", 1000, 60), 1_000_000).subject == "ann"
    for role in ("admin", "operator", "viewer"):
        with pytest.raises(ForbiddenError, match=r"has none of the roles boss$"):
            tokens.identify(tokens.issue("eve", role, 1000, 60), 1_000_000)


@pytest.mark.parametrize(
    ("authorization", "warning", "problem"),
    [
        (None, "no token of this issuer has a role", ""),
        ({"admin_roles": ["boss"]}, "", ""),
        ({"rbac_enabled": False}, "every token", ""),
        ({"admin_roles": ["admin"], "listed_roles_only": True}, "", ""),
        ({"listed_roles_only": True}, "list your roles", "no token is accepted"),
        ({"rbac_enabled": False, "listed_roles_only": True}, "every token", "remove one of the two"),
    ],
)
def test_the_keys_of_another_issuer_want_listed_roles(authorization, warning, problem):
    security = {"authentication": {"keys_file": "keys.json"}, "authorization": authorization}
    config, problems = read_config(data={"node": {"hub_tier": "global"}, "security": security}, env={})
    assert [warning in each.message for each in config.warnings] == [True] * bool(warning)
    assert [problem in each.message for each in problems] == [True] * bool(problem)


def test_the_default_lists_that_0_5_stored_with_its_roles_list_no_role():
    config, _ = read_config(data={"security": {"authentication": {"secret_key": SECRET}}}, env={})
    lists = {"admin_roles": ["admin"], "operator_roles": ["platform"], "viewer_roles": ["viewer"]}
    of_0_5 = json.dumps({"rbac_enabled": True, **lists, "listed_roles_only": False, "roles": {}})
    assert with_roles(config, of_0_5).security.authorization.listed == {"platform"}
    explicit = json.dumps(AuthorizationSection(admin_roles=("admin",)).written())
    assert with_roles(config, explicit).security.authorization.listed == {"admin"}
