"""Certificates derived from the keys of a federation, for nodes that have no certificate files.

Each key in `security.gossip_keys` is an authority: the authority's private key is a hash of it. So a node that has the
key signs a certificate for itself when it starts, and all others that have the key accept it. Nobody else can make one.
"""

import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime
from functools import lru_cache
from hashlib import blake2b
from pathlib import Path
from tempfile import TemporaryDirectory

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from mpreg_core.api.identity import node_uri
from mpreg_node.security.authority import Authority, create_authority, issue, key_pem

BEGINS, DAYS = datetime(1970, 1, 2, tzinfo=UTC), 365_000
"""Such a certificate ends with its key, and never by the clock."""

ORDER = 0xFFFFFFFF00000000FFFFFFFFFFFFFFFFBCE6FAADA7179E84F3B9CAC2FC632551
"""Of the curve P-256 (SEC 2, 2.4.2): private keys are the numbers below it."""

IN_MEMORY = "/dev/shm"


@lru_cache  # each signature differs, and a reload would take open connections for those of a removed CA
def authority_of(key: bytes) -> Authority:
    """Derive the CA of a key. It is the same in every federation: certificates name theirs."""
    digest = blake2b(key=key, digest_size=64, person=b"mpreg authority").digest()
    secret = int.from_bytes(digest, "big") % (ORDER - 1) + 1
    return create_authority("gossip_keys", BEGINS, DAYS, ec.derive_private_key(secret, ec.SECP256R1()))


def authorities_pem(keys: Sequence[bytes]) -> str:
    """The certificates of all keys' authorities."""
    made = (authority_of(key).certificate for key in keys)
    return "".join(each.public_bytes(serialization.Encoding.PEM).decode() for each in made)


@contextmanager
def certificate_file(key: bytes, federation: str, node: str) -> Iterator[str]:
    """A file with a node's new certificate, signed under a key, and its private key. It is gone afterwards.

    The module `ssl` reads its own certificate only from a file.
    """
    certificate, own_key = issue(authority_of(key), node_uri(federation, node), BEGINS, DAYS)
    with TemporaryDirectory(dir=IN_MEMORY if os.access(IN_MEMORY, os.W_OK) else None) as folder:
        file = Path(folder, "own.pem")
        file.write_bytes(certificate.public_bytes(serialization.Encoding.PEM) + key_pem(own_key))
        yield str(file)
