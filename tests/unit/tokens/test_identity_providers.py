"""Tokens of identity providers: their claims, their key sets, and the rotation of their keys."""

import json
import time
from base64 import b64encode
from datetime import datetime
from itertools import count

import anyio
import httpx2
import pytest
from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding
from issuers import issuing
from joserfc import jwt
from joserfc.jwk import ECKey, RSAKey

from mpreg_client import Client
from mpreg_core.errors import ForbiddenError, UnauthenticatedError, UnavailableError
from mpreg_node import Node, tokens_of
from mpreg_node.config.load import read_config
from mpreg_node.security import issuer_keys
from mpreg_node.security.issuer_keys import REFETCH_S, IssuerKeys, fetch_key_set
from mpreg_node.security.jwt import Tokens

SECRET = "0123456789abcdef0123456789abcdef"
RSA = RSAKey.generate_key(2048, {"kid": "rsa"})
PUBLIC = RSA.as_dict(private=False)
DISCOVERY = "/.well-known/openid-configuration"


@pytest.fixture
def issuer():
    with issuing() as issuer:
        yield issuer


class Verifier:
    """`Tokens` with a provider, under a clock that the test moves."""

    def __init__(self, issuer, **settings):
        self.now_s = 0.0
        self._wall_ms = count(int(time.time() * 1000), 1000)
        self._keys = IssuerKeys(issuer.url, None, 300, lambda: self.now_s)
        self.tokens = Tokens("mpreg", {"ops": "operator"}, issuer=issuer.url, provider=self._keys, **settings)

    def identify(self, token):
        return self.tokens.identify(token, next(self._wall_ms))

    def problems(self, after_s=0):
        """The problems after the fetch that is due by then."""
        self.now_s += after_s
        self.tokens.problems(next(self._wall_ms))
        self._keys._fetcher.join(30)
        return self.tokens.problems(next(self._wall_ms))


KEYCLOAK_KEYS = [{**PUBLIC, "kid": "enc", "alg": "RSA-OAEP", "use": "enc"}, {**PUBLIC, "alg": "RS256", "use": "sig"}]
ENTRA_KEYS = [{**PUBLIC, "use": "sig", "x5t": "a", "x5c": ["MIIC"], "cloud_instance_name": "microsoftonline.com"}]
ODD_KEYS = [{"kty": "AKP", "alg": "ML-DSA-44", "pub": "a"}, {"kty": "EC", "crv": "BP-256"}, {"kty": "RSA"}, 7, PUBLIC]
KEYCLOAK = {
    "typ": "Bearer",
    "aud": ["mpreg", "account"],
    "realm_access": {"roles": ["offline_access", "ops"]},
    "resource_access": {"shop.example": {"roles": ["ops"]}},
}


@pytest.mark.parametrize(
    ("keys", "head", "claims", "roles_claim"),
    [
        (KEYCLOAK_KEYS, {}, KEYCLOAK, ["realm_access.roles"]),
        (KEYCLOAK_KEYS, {}, KEYCLOAK, ["groups", "resource_access.shop.example.roles"]),
        ([{**PUBLIC, "alg": "PS256"}], {"alg": "PS256"}, KEYCLOAK, ["realm_access.roles"]),
        ([PUBLIC], {"typ": "at+jwt"}, {"https://example.com/roles": ["ops"]}, ["https://example.com/roles"]),
        (ENTRA_KEYS, {"x5t": "a", "nonce": "b"}, {"roles": ["ops"], "uti": "c", "ver": "2.0"}, []),
        (ENTRA_KEYS, {}, {"scp": "User.Read ops"}, ["scp"]),
        (ODD_KEYS, {}, {"groups": ["ops"], "roles": ["admin"]}, ["groups"]),
    ],
    ids=["keycloak", "keycloak client", "keycloak pss", "auth0", "entra", "entra scopes", "groups"],
)
def test_a_providers_token_gives_the_role_in_the_configured_claim(issuer, keys, head, claims, roles_claim):
    issuer.documents["/keys"] = {"keys": keys}
    verifier = Verifier(issuer, roles_claim=roles_claim)
    assert verifier.problems() == []
    assert verifier.identify(issuer.token(RSA, {"alg": "RS256", **head}, **claims)).role == "operator"


def chain_of(key):
    """Return an `x5c` with the size of four real certificates."""
    name = x509.Name.from_rfc4514_string("CN=signer")
    builder = x509.CertificateBuilder(name, name, key.public_key, 1, datetime(2020, 1, 1), datetime(2040, 1, 1))
    certificate = builder.sign(key.private_key, SHA256()).public_bytes(Encoding.DER)
    return [b64encode(it).decode() for it in (certificate, *[bytes(1800)] * 3)]


@pytest.mark.slow
def test_a_header_may_have_a_certificate_chain_and_a_full_media_type_but_brings_no_key(issuer):
    issuer.documents["/keys"] = {"keys": [issuer.key.as_dict(private=False), PUBLIC]}
    verifier, stranger = Verifier(issuer), RSAKey.generate_key(2048)
    verifier.problems()

    def identify(key, **head):
        claims = {"iss": issuer.url, "sub": "ann", "aud": "mpreg", "exp": int(time.time()) + 3600, "role": "ops"}
        return verifier.identify(jwt.encode({"alg": "RS256", **head}, claims, key))

    for typ in ("application/jwt", "Application/JWT", "application/at+jwt", "JOSE"):
        assert identify(RSA, kid="rsa", typ=typ, x5c=chain_of(RSA)).role == "operator"
    assert identify(RSA, x5c=chain_of(RSA)).role == identify(RSA, x5t="rsa").role == "operator"
    with pytest.raises(UnauthenticatedError, match="expected an access token"):
        identify(RSA, kid="rsa", typ="application/logout+jwt")
    for chain in (chain_of(stranger), chain_of(RSA), [], ["é"], ["AAAA"]):
        for named in ({}, {"kid": "rsa"}):
            with pytest.raises((UnauthenticatedError, UnavailableError)):
                identify(stranger, x5c=chain, **named)
    verifier.problems()


def test_a_token_without_the_claim_is_told_the_key_and_own_tokens_keep_their_role(issuer):
    verifier = Verifier(issuer, roles_claim=["groups"], secret=SECRET)
    verifier.problems()
    with pytest.raises(ForbiddenError, match=r"no claim groups; set security\.authorization\.roles_claim"):
        verifier.identify(issuer.token(role="admin"))
    assert verifier.identify(verifier.tokens.issue("ann", "viewer", int(time.time()), 600)).role == "viewer"


@pytest.mark.slow
def test_an_unknown_key_causes_one_fetch_and_a_removed_key_ends_its_tokens(issuer):
    verifier, old = Verifier(issuer), issuer.token(role="ops")
    verifier.problems()
    assert verifier.identify(old)
    issuer.rotate("second")
    with pytest.raises(UnavailableError, match="are being fetched"):
        verifier.identify(issuer.token(role="ops"))
    assert verifier.problems() == []
    assert verifier.identify(issuer.token(role="ops"))
    for _ in range(20):
        with pytest.raises(UnauthenticatedError, match="No key for kid: 'first'"):
            verifier.identify(old)
    assert issuer.requests.count("/keys") == 2
    verifier.now_s += REFETCH_S
    with pytest.raises(UnavailableError):
        verifier.identify(old)
    verifier.problems()
    assert issuer.requests.count("/keys") == 3


def test_a_provider_that_is_down_is_a_problem_until_it_is_back(issuer):
    issuer.is_down = True
    verifier, token = Verifier(issuer), issuer.token(role="ops")
    (problem,) = verifier.problems()
    assert problem.endswith("expected status 200, got 503; its tokens are refused")
    with pytest.raises(UnavailableError, match="cannot be fetched"):
        verifier.identify(token)
    verifier.problems()
    issuer.is_down = False
    assert verifier.problems(REFETCH_S) == []
    issuer.is_down = True
    assert verifier.problems(299) == []
    assert verifier.problems(1)[0].endswith("the keys of the last fetch stay in use")
    assert verifier.identify(token).role == "operator"


@pytest.mark.parametrize(
    ("path", "document", "cause"),
    [
        (DISCOVERY, {"issuer": "https://other/", "jwks_uri": "x"}, "got 'https://other/'; write it exactly"),
        (DISCOVERY, None, "expected status 200, got 404"),
        ("/keys", {"error": "x"}, 'it has no list "keys"'),
        ("/keys", {"keys": ["x" * (1 << 20)]}, "expected at most 1048576 bytes"),
        ("/keys", "ftp://127.0.0.1/keys", "expected it to name a URL with http or https"),
    ],
    ids=["issuer", "missing", "no keys", "large", "redirect"],
)
def test_a_failed_fetch_names_its_cause(issuer, path, document, cause):
    issuer.documents[path] = document
    with pytest.raises(ValueError, match=cause):
        fetch_key_set(issuer.url, None)


@pytest.mark.slow
def test_keys_url_names_the_keys_or_the_discovery_document(issuer):
    issuer.documents["/moved"] = f"{issuer.url}/keys"
    for path in ("/keys", "/moved", DISCOVERY):
        assert [key.kid for key in fetch_key_set("another name", issuer.url + path)] == ["first"]


def test_the_body_of_a_redirect_is_not_read(issuer):
    issuer.documents["/moved"] = f"{issuer.url}/keys"
    issuer.redirect_length = 1 << 62  # reading allocates this much
    assert [key.kid for key in fetch_key_set(issuer.url, f"{issuer.url}/moved")] == ["first"]


def test_a_key_of_an_unknown_kind_does_not_void_a_file(issuer, tmp_path):
    (tmp_path / "keys").write_text(json.dumps({"keys": ODD_KEYS}))
    tokens = Tokens("mpreg", {"viewer": "viewer"}, issuer=issuer.url, keys_file=str(tmp_path / "keys"))
    assert tokens.identify(issuer.token(RSA, {"alg": "RS256"}, role="viewer"), int(time.time() * 1000))


def configured(**authentication):
    ports = {f"{plane}_port": 0 for plane in ("listen", "gossip", "membership", "consensus", "routing")}
    roles = {"roles_claim": "realm_access.roles", "operator_roles": ["ops"], "listed_roles_only": True}
    data = {
        "node": {"id": "hub", "hub_tier": "global"},
        "network": {"listen_host": "127.0.0.1", **ports},
        "monitoring": {"metrics_enabled": False},
        "security": {"authentication": authentication, "authorization": roles},
    }
    return read_config(data=data, env={})


def test_the_configuration_says_when_keys_are_fetched(issuer):
    assert "expected a URL" in configured(keys_url="keys.json")[1][0].message
    assert "expected https" in configured(issuer="http://login.example")[1][0].message
    assert tokens_of(configured(issuer=issuer.url, secret_key=SECRET)[0]).problems(5000) == []
    assert not tokens_of(configured(issuer=issuer.url)[0]).is_fetching, "`mpreg validate` needs no network"
    assert issuer.requests == []


@pytest.mark.slow
@pytest.mark.anyio
@pytest.mark.usefixtures("virtual_clock")
async def test_a_node_follows_its_provider(issuer, monkeypatch):
    monkeypatch.setattr(issuer_keys, "REFETCH_S", 0.0)
    monkeypatch.setattr("mpreg_node.api.access.authentication.KEYS_WAIT_S", 20.0)
    issuer.is_down = True
    config, _ = configured(issuer=issuer.url)
    embedded = Node(config, services=True)
    async with embedded as node, httpx2.AsyncClient(trust_env=False, timeout=30) as http:

        async def status(token):
            url = f"http://{embedded.served['http']}/api/status"
            return (await http.get(url, headers={"authorization": f"Bearer {token}"})).status_code

        assert await status(issuer.token(**KEYCLOAK)) == 503
        assert node.health().checks["tokens"].status == "degraded"
        issuer.is_down = False
        with anyio.fail_after(30):
            while node.health().checks["tokens"].status != "healthy":
                await anyio.sleep(0.02)
        issuer.rotate("second")
        assert await status(issuer.token(**KEYCLOAK)) == 200, "the first request waits for the fetch"
        assert await status(issuer.token(ECKey.generate_key("P-256", {"kid": "second"}), **KEYCLOAK)) == 401
        issuer.rotate("third")
        async with Client(str(embedded.endpoints["routing"]), token=issuer.token(**KEYCLOAK)) as client:
            assert client.hub == "hub"
        issuer.is_down = True
        embedded.change(configured(issuer=issuer.url, token_expiry=60)[0])
        assert embedded._plan.authenticator.identify(issuer.token(**KEYCLOAK), int(time.time() * 1000))


def test_a_discovery_document_over_https_cannot_name_keys_over_http(monkeypatch):
    document = {"issuer": "https://login.test", "jwks_uri": "http://login.test/keys"}
    monkeypatch.setattr(issuer_keys, "_get", lambda url: json.dumps(document))
    with pytest.raises(ValueError, match="expected it to name a URL with https, got 'http:"):
        fetch_key_set("https://login.test", None)
