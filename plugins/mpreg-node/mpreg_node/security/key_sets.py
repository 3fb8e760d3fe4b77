"""Parses a JSON Web Key Set (RFC 7517) into the public keys that can verify tokens."""

import json
import warnings
from base64 import b64decode
from collections.abc import Mapping, Sequence
from typing import Any

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from joserfc.errors import JoseError, SecurityWarning
from joserfc.jwk import JWKRegistry, Key, KeySet

KEY_SET_BYTES_MAX = 1024 * 1024

DEFAULT_ALGORITHMS = ("RS256", "ES256", "EdDSA", "Ed25519")
"""Algorithms of keys that name none."""

ALGORITHMS = (*DEFAULT_ALGORITHMS, "RS384", "RS512", "PS256", "PS384", "PS512", "ES384", "ES512")

_ALGORITHM_OF_CURVE = {"P-384": "ES384", "P-521": "ES512"}
_SIGNING_CURVES = ("P-256", *_ALGORITHM_OF_CURVE, "Ed25519", "Ed448")
_MEMBERS = ("kty", "kid", "alg", "crv", "n", "e", "x", "y")
"""The members that verification needs. Providers add others, which may be malformed."""


def parse_key_set(text: str | bytes) -> KeySet:
    """Return the signature keys in a key set, or in a single key.

    A key of another use or of an unknown kind is left out (RFC 7517, section 5). Raises `ValueError` if no key is
    left, or if one is secret.
    """
    try:
        document = json.loads(text)
    except (ValueError, RecursionError) as error:
        raise ValueError(f"not valid JSON: {error}") from None
    entries = document.get("keys", [document] if "kty" in document else None) if isinstance(document, dict) else None
    if not isinstance(entries, list):
        raise ValueError('it has no list "keys"')
    keys: list[Key] = []
    reasons: list[str] = []
    for entry in entries:
        members = entry if isinstance(entry, dict) else {}
        if members.get("kty") == "oct" or "d" in members:
            raise ValueError(f"expected public keys only, got a secret one: {members.get('kid')!r:.80}")
        try:
            keys.append(_verifying_key(members))
        except (JoseError, SecurityWarning, ValueError, KeyError, TypeError) as error:
            reasons.append(f"{members.get('kid')!r:.80}: {error!s:.120}")
    if not keys:
        raise ValueError("; ".join(["it has no key that verifies signatures", *reasons[:5]]))
    return KeySet(keys)


def _verifying_key(members: Mapping[str, Any]) -> Key:
    if members.get("use", "sig") != "sig" or "verify" not in members.get("key_ops", ["verify"]):
        raise ValueError("it is not for signatures")
    if members.get("alg", "RS256") not in ALGORITHMS or members.get("crv", "P-256") not in _SIGNING_CURVES:
        raise ValueError(f"expected one of the algorithms {', '.join(ALGORITHMS)}")
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", SecurityWarning)
        key = JWKRegistry.import_key({name: members[name] for name in _MEMBERS if members.get(name) is not None})
    if key.key_type == "RSA" and key.public_key.key_size < 2048:  # type: ignore[union-attr]
        raise ValueError("Key size should be >= 2048 bits")  # RFC 7518, section 3.3
    return key


def named_by_certificate(keys: Sequence[Key], head: Mapping[str, Any]) -> list[Key]:
    """Return those of the trusted `keys` that a header names by `x5c`, or by a thumbprint that is their `kid`."""
    try:
        public = x509.load_der_x509_certificate(b64decode(head["x5c"][0])).public_key()
    except LookupError, ValueError, x509.InvalidVersion, UnsupportedAlgorithm:
        return [key for key in keys if key.kid and key.kid in (head.get("x5t"), head.get("x5t#S256"))]
    return [key for key in keys if key.public_key == public]


def allows(key: Key, algorithm: str) -> bool:
    """True if a key may be used with an algorithm: the one that it names, else that of its type (RFC 8725, 3.1)."""
    named = key.get("alg") or _ALGORITHM_OF_CURVE.get(str(key.get("crv")))
    return algorithm in DEFAULT_ALGORITHMS if named is None or named in DEFAULT_ALGORITHMS else algorithm == named
