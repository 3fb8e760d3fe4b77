"""Tokens that others sign: which keys are trusted, what a hostile token may try (RFC 8725), and how one is revoked."""

import hmac
import json
from base64 import urlsafe_b64encode

import pytest
from joserfc.jwk import ECKey, KeySet, OKPKey, RSAKey
from joserfc.jws import JWSRegistry

from mpreg_core.errors import ConfigError, ForbiddenError, UnauthenticatedError
from mpreg_node.security.jwt import LEEWAY_S, Tokens

SECRET = "0123456789abcdef0123456789abcdef"
NOW = 1_800_000_000
GOOD = {"iss": "issuer", "sub": "billing", "role": "operator", "aud": "planet", "jti": "t1", "exp": NOW + 60}

RSA = RSAKey.generate_key(2048, {"kid": "rsa"})
EC = ECKey.generate_key("P-256", {"kid": "ec"})
ED = OKPKey.generate_key("Ed25519", {"kid": "ed"})
STRANGER = ECKey.generate_key("P-256", {"kid": "ec"})
PUBLIC_PEM = RSA.as_pem(private=False)


def part(data):
    return urlsafe_b64encode(data if isinstance(data, bytes) else json.dumps(data).encode()).rstrip(b"=")


WEAK = {"kty": "RSA", "e": "AQAB", "n": part((1 << 1023 | 1).to_bytes(128, "big")).decode()}


def signed(key=EC, alg="ES256", head=(), **claims):
    """A token with any header and claims; None leaves a field out. A key of bytes is a secret."""
    head = {"alg": alg, "kid": getattr(key, "kid", None)} | dict(head)
    parts = [{name: value for name, value in each.items() if value is not None} for each in (head, GOOD | claims)]
    text = b".".join(map(part, parts))
    secret = isinstance(key, bytes)
    signature = hmac.digest(key, text, "sha256") if secret else JWSRegistry.algorithms[alg].sign(text, key)
    return (text + b"." + part(signature)).decode()


@pytest.fixture
def files(tmp_path):
    (tmp_path / "keys.json").write_text(json.dumps(KeySet([RSA, EC, ED]).as_dict()))
    (tmp_path / "revoked").write_text("")
    return tmp_path


def trusting(files, **more):
    settings = {"issuer": "issuer", "keys_file": str(files / "keys.json"), "revoked_file": str(files / "revoked")}
    return Tokens("planet", {"operator": "operator"}, **settings | more)


@pytest.mark.parametrize(("key", "alg"), [(RSA, "RS256"), (EC, "ES256"), (ED, "EdDSA"), (ED, "Ed25519")])
def test_a_token_that_a_trusted_key_has_signed_is_known(files, key, alg):
    for secret in (None, SECRET):
        identity = trusting(files, secret=secret).identify(signed(key, alg), NOW * 1000)
        assert (identity.subject, identity.role, identity.token_id) == ("billing", "operator", "t1")


ATTACKS = {
    "no signature": (signed(alg="none"), "'none' is not allowed"),
    "the public key as the secret": (signed(PUBLIC_PEM, "HS256", [("kid", "rsa")]), "bad_signature"),
    "a weaker algorithm of the same key": (signed(RSA, "RS384"), "'RS384' is not allowed"),
    "the algorithm of another key": (signed(RSA, "RS256", [("kid", "ec")]), "requires 'RSA' key"),
    "a key of its own": (signed(STRANGER, head=[("jwk", STRANGER.as_dict(private=False))]), "bad_signature"),
    "the address of a key": (signed(STRANGER, head=[("jku", "http://127.0.0.1:1/keys")]), "bad_signature"),
    "another key with a known id": (signed(STRANGER), "bad_signature: another key signed it"),
    "an unknown key": (signed(head=[("kid", "other")]), "No key for kid: 'other'"),
    "a path as the key's id": (signed(head=[("kid", "../../../dev/null")]), "No key for kid"),
    "no key's id": (signed(head=[("kid", None)]), "kid"),
    "an extension that must be understood": (
        signed(head=[("crit", ["exp"]), ("exp", 1)]),
        "Unsupported ['exp'] in header",
    ),
    "a token for another use": (signed(head=[("typ", "logout+jwt")]), "expected an access token"),
    "another issuer": (signed(iss="somebody"), "iss"),
    "another audience": (signed(aud="moon"), "aud"),
    "no audience": (signed(aud=None), "aud"),
    "no end": (signed(exp=None), "exp"),
    "expired": (signed(exp=NOW - LEEWAY_S), "expired"),
    "not yet valid": (signed(nbf=NOW + LEEWAY_S + 1), "not yet valid"),
}


@pytest.mark.slow_except_first
@pytest.mark.parametrize("attack", ATTACKS)
def test_what_a_hostile_token_tries_is_in_vain(files, attack):
    token, why = ATTACKS[attack]
    for secret in (None, SECRET):
        with pytest.raises(UnauthenticatedError) as refused:
            trusting(files, secret=secret).identify(token, NOW * 1000)
    assert why in refused.value.message


@pytest.mark.parametrize("role", ["admin", "viewer"])
def test_a_role_of_the_provider_counts_only_if_it_is_listed(files, role):
    tokens = trusting(files, secret=SECRET)
    with pytest.raises(ForbiddenError, match=f"the provider's role {role}, which counts only if"):
        tokens.identify(signed(role=role), NOW * 1000)
    assert tokens.identify(signed(roles=[role, "operator"]), NOW * 1000).claimed == ("operator",)
    assert tokens.identify(tokens.issue("ops", role, NOW, 60), NOW * 1000).role == role


def test_a_token_of_another_federation_with_the_same_secret_is_refused():
    staging, production = (Tokens(name, secret=SECRET, issuer="mpreg") for name in ("staging", "production"))
    for token in (staging.issue("ops", "admin", NOW, 60), signed(SECRET.encode(), "HS256", iss="mpreg", aud=None)):
        with pytest.raises(UnauthenticatedError, match="expected a token with the aud 'production'"):
            production.identify(token, NOW * 1000)


def test_the_configuration_may_name_another_audience_for_all_tokens(files):
    tokens = trusting(files, secret=SECRET, audience="api")
    assert tokens.identify(signed(aud=["api", "other"]), NOW * 1000)
    assert tokens.identify(tokens.issue("ops", "admin", NOW, 60), NOW * 1000)
    for wrong in (signed(aud="planet"), signed(SECRET.encode(), "HS256", aud=None)):
        with pytest.raises(UnauthenticatedError, match="aud"):
            tokens.identify(wrong, NOW * 1000)


@pytest.mark.parametrize("line", ["jti t1  # stolen", "sub billing"])
def test_a_token_is_revoked_without_a_restart_and_may_come_back(files, line):
    tokens, token = trusting(files), signed()
    identity = tokens.identify(token, NOW * 1000)
    (files / "revoked").write_text(f"# who lost a key\n\njti other\n{line}\n")
    assert tokens.identify(token, NOW * 1000 + 900), "it looks once a second"
    assert tokens.is_revoked(identity, (NOW + 2) * 1000)
    with pytest.raises(UnauthenticatedError, match="was revoked"):
        tokens.identify(token, (NOW + 2) * 1000)
    (files / "revoked").write_text("jti other\n")
    assert tokens.identify(token, (NOW + 4) * 1000) == identity


def test_a_key_that_is_taken_out_of_the_file_ends_its_tokens(files):
    tokens, token = trusting(files), signed()
    tokens.identify(token, NOW * 1000)
    (files / "keys.json").write_text(json.dumps(KeySet([RSA, ED]).as_dict()))
    with pytest.raises(UnauthenticatedError, match="No key for kid"):
        tokens.identify(token, (NOW + 2) * 1000)


@pytest.mark.parametrize(
    ("name", "content", "why"),
    [
        ("keys.json", None, "cannot read"),
        ("keys.json", "{", "expected a JSON Web Key Set"),
        ("keys.json", '{"keys": []}', "expected a JSON Web Key Set"),
        ("keys.json", json.dumps(KeySet([RSA, EC]).as_dict(private=True)), "got a secret one: 'rsa'"),
        ("keys.json", json.dumps({"keys": [{"kty": "oct", "k": "c2VjcmV0c2VjcmV0c2VjcmV0"}]}), "got a secret one"),
        ("keys.json", json.dumps({"keys": [WEAK]}), "Key size should be >="),
        ("revoked", "user billing", "expected `jti ID` or `sub NAME` in line 1"),
        ("revoked", "billing", "expected `jti ID` or `sub NAME` in line 1"),
    ],
)
def test_a_file_that_is_no_good_stops_the_start_and_later_changes_nothing_but_the_log(
    files, caplog, name, content, why
):
    tokens, token = trusting(files), signed()
    if content is None:
        (files / name).unlink()
    else:
        (files / name).write_text(content)
    with pytest.raises(ConfigError, match=r"security\.authentication\..*_file") as refused:
        trusting(files)
    assert why in refused.value.message
    assert tokens.identify(token, (NOW + 2) * 1000)
    assert why in caplog.text


def test_a_broken_key_set_does_not_hold_up_a_revocation(files):
    tokens, token = trusting(files), signed()
    (files / "keys.json").write_text("{")
    (files / "revoked").write_text("sub billing")
    with pytest.raises(UnauthenticatedError, match="was revoked"):
        tokens.identify(token, NOW * 1000)
    assert "expected a JSON Web Key Set" in tokens.problems(NOW * 1000)[0]


def test_a_key_set_may_be_saved_by_windows(files):
    keys = files / "keys.json"
    keys.write_text(keys.read_text(), encoding="utf-8-sig")
    assert trusting(files).identify(signed(), NOW * 1000).subject == "billing"
