"""What a backup says of the security record, so that its loss shows after a restore. It has no secret and no name.

A restore brings back only the record's `AccessRules`. A backup of 0.5.0 lacks even those.
"""

from collections.abc import Iterator

from msgspec import Struct

from mpreg_node.config.model import SecuritySection
from mpreg_node.security.keyring import fingerprint
from mpreg_node.security.overlay import secrets_of
from mpreg_node.security.record import SecurityRecord

RETIRED_MAX = 500
"""Of more retired secrets, the oldest are listed. They are the ones in the nodes' files."""


class ChangeSummary(Struct, frozen=True, omit_defaults=True):
    """The fingerprints of the retired secrets, and when each other kind of change was last made, or 0."""

    retired: tuple[str, ...] = ()
    revoked_tokens_ms: int = 0
    revoked_certificates_ms: int = 0
    roles_ms: int = 0
    issuer_ms: int = 0


def summary_of(record: SecurityRecord) -> ChangeSummary:
    secrets = sorted((*record.gossip_keys.items(), *record.token_secrets.items()), key=lambda it: it[1].added_ms)
    return ChangeSummary(
        tuple(name for name, it in secrets if it.ends_ms or not it.value)[:RETIRED_MAX],
        max((it.at_ms for it in record.revoked.values() if it.is_revoked), default=0),
        max(record.revoked_owners.values(), default=0),
        record.roles.at_ms if record.roles.section else 0,
        record.issuer.created_ms,
    )


def lost_changes(backup: ChangeSummary, record: SecurityRecord, in_force: SecuritySection) -> Iterator[str]:
    """Yield, in words, what a node had at a backup and lacks now. A later change of the same kind makes up for it."""
    for words, ring, secrets in (
        ("the rotation of the token secret", record.token_secrets, secrets_of(in_force, "token_secrets")),
        ("the rotation of the gossip key", record.gossip_keys, secrets_of(in_force, "gossip_keys")),
    ):
        if any(name in backup.retired and name not in ring for name in map(fingerprint, secrets)):
            yield words
    if max((it.at_ms for it in record.revoked.values()), default=0) < backup.revoked_tokens_ms:
        yield "the revocations of tokens"
    by_joins = {it.at_ms - 1 for it in record.joined.values()} - {backup.revoked_certificates_ms}  # they repeat nothing
    if max({*record.revoked_owners.values()} - by_joins, default=0) < backup.revoked_certificates_ms:
        yield "the revocations of certificates"
    if record.roles.at_ms < backup.roles_ms:
        yield "the roles"
    if backup.issuer_ms and not record.issuer.certificate:
        yield "the renewal of certificates"
