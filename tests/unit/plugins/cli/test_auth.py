"""`mpreg auth check`, and tokens and certificates for roles with grants."""

import json
import time
from typing import get_args

import pytest
from cryptography import x509

from mpreg_cli.operate.security.auth import Verb
from mpreg_node import load_config, tokens_of
from mpreg_node.access.grants import VERBS

ROLES = {
    "blog": {"call": ["pay.charge"], "subscribe": ["blog.#"], "read": ["blog/"]},
    "pay": {"call": ["pay.#"], "serve": ["pay.#"]},
    "trial": {"enforce": False},
}


@pytest.fixture
def config(tmp_path):
    authorization = {"roles": ROLES, "operator_roles": ["sre"], "viewer_roles": ["pay"]}
    security = {"authentication": {"secret_key": "9f3b7c1d" * 8}, "authorization": authorization}
    (tmp_path / "hub.yaml").write_text(json.dumps({"node": {"id": "hub"}, "security": security}))
    return "--config", str(tmp_path / "hub.yaml")


@pytest.mark.slow_except_first
@pytest.mark.parametrize(
    ("words", "code", "said"),
    [
        ("blog call pay.charge", 0, 'yes: the role blog has the grant call: ["pay.charge"]\n'),
        ("blog call pay.refund", 1, 'no: call "pay.refund" needs the grant call: ["pay.refund"]\n'),
        ("blog --role pay call pay.refund", 0, 'the role pay has the grant call: ["pay.#"]'),
        ("blog write mpreg.failover/pay.charge", 1, 'needs the grant serve: ["pay.charge"]'),
        ("blog subscribe *.news", 0, "only these topics are granted: blog.news"),
        ("sre write x", 0, "the built-in role operator"),
        ("pay read x", 0, "the built-in role viewer"),
        ("viewer write x", 1, 'no: write "x" needs the role operator'),
        ("admin write x --set security.authorization.listed_roles_only=true", 0, "the built-in role admin"),
        ("trial call x", 1, "only logged"),
        ("blgo call x", 2, "got 'blgo'"),
        ("blog cal x", 2, "'cal'"),
        ("pay call pay.#", 2, "without wildcards"),
        ("blog subscribe a..b", 2, "expected a topic"),
        ("blog call x --set security.authorization.roles.blog.call=x*", 78, "expected one pattern"),
    ],
)
def test_it_says_which_grant_decides(cli, config, words, code, said):
    result = cli("auth", "check", *config, "-o", "table", "--role", *words.split())
    assert result.exit_code == code
    assert said in (result.stdout if code < 2 else result.stderr)


def test_a_pipe_gets_json(cli, config):
    yes, no = (json.loads(cli("auth", "check", *config, "--role", "blog", "read", it).stdout) for it in ("blog/a", "b"))
    both = {"enforced": True, "topics": None}
    assert yes == both | {"allowed": True, "role": "blog", "grant": {"read": "blog/"}, "needs": None}
    assert no == both | {"allowed": False, "role": None, "grant": None, "needs": 'the grant read: ["b"]'}


def test_it_knows_every_verb():
    assert get_args(Verb) == VERBS


@pytest.mark.slow
def test_a_token_has_a_role_with_grants_and_no_other(cli, config):
    token = cli("token", "issue", "--role", "blog", *config).stdout.strip()
    identity = tokens_of(load_config(config[1])).identify(token, int(time.time() * 1000))
    assert (identity.role, identity.claimed) == ("none", ("blog",))


def test_the_role_of_a_certificate_is_checked_if_there_is_a_configuration(cli, config, tmp_path):
    cli("tls", "ca", "create", "--dir", str(tmp_path))
    create = ("tls", "cert", "create", "--dir", str(tmp_path), "--out", str(tmp_path), "--client")
    assert cli(*create, "a", "--role", "blgo", *config).exit_code == 2
    assert cli(*create, "a", "--role", "blog", *config).stderr == ""
    assert "hubs must have it" in cli(*create, "b", "--role", "blog").stderr
    for name in "ab":
        extensions = x509.load_pem_x509_certificate((tmp_path / f"{name}.pem").read_bytes()).extensions
        (uri,) = extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        assert uri.value == f"spiffe://mpreg/client/{name}/blog"
