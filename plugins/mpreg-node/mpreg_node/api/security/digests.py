"""Short hashes of the security settings in force, from files or from the record, by which nodes are compared."""

from collections.abc import Mapping
from hashlib import blake2b

import msgspec
from msgspec.structs import asdict

from mpreg_core.api.identity import ROLES as BUILT_IN
from mpreg_node.config.model import AuthorizationSection
from mpreg_node.plan import Plan
from mpreg_node.security.overlay import secrets_of
from mpreg_node.security.record import RingName

REVOKED_TOKENS, REVOKED_CERTIFICATES, ROLES = "revoked tokens", "revoked certificates", "roles"
PART_OF_RING: Mapping[RingName, str] = {"gossip_keys": "gossip keys", "token_secrets": "token secrets"}


def digests_of(plan: Plan) -> dict[str, int]:
    """Return a hash of each part that the node uses. It has 32 bits, which are of little use to guess a secret."""
    security, parts = plan.config.security, dict[str, object]()
    for ring, part in PART_OF_RING.items():
        if secrets := secrets_of(security, ring):
            parts[part] = secrets[0], sorted(secrets)
    if plan.authenticator is not None:
        parts[REVOKED_TOKENS] = plan.authenticator.revoked.digest
        parts[ROLES] = _roles(security.authorization or AuthorizationSection())
    if plan.tls is not None and security.tls_enabled:
        parts[REVOKED_CERTIFICATES] = plan.tls.revoked_owners, plan.tls.crl_digest
    encode = msgspec.msgpack.Encoder(order="deterministic").encode
    return {part: int.from_bytes(blake2b(encode(it), digest_size=4).digest()) for part, it in parts.items()}


def _roles(section: AuthorizationSection) -> msgspec.Raw:
    """Return the bytes that a node of 0.5.0 hashes for the same file, because the two compare their digests."""
    fields = asdict(section)
    for role in () if section.listed_roles_only else BUILT_IN:
        fields[f"{role}_roles"] = fields[f"{role}_roles"] or (role,)
    fields["roles"] = {
        name: {key: it for key, it in asdict(role).items() if it or key not in ("addresses", "models")}
        for name, role in sorted(section.roles.items(), key=lambda it: it[0])
    }
    return msgspec.Raw(msgspec.msgpack.encode(fields))
