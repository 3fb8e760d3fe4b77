"""Ids that stand for secrets and tokens in the node's state."""

import hmac
import secrets

_SALT = secrets.token_bytes()
"""Recordings hold identities. With a salt, an id there is of no use for guessing the secret."""


def secret_id(secret: str) -> str:
    """Return the id that a secret has in this process."""
    return hmac.digest(_SALT, secret.encode(), "sha256")[:12].hex()
