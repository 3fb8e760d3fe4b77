"""Versions of keys as an earlier release computed them."""

from hashlib import blake2b

from msgspec import msgpack

from mpreg_node.crdt.registers import Decision
from mpreg_node.crdt.version import decode


def legacy_version_of(payload: bytes) -> str | None:
    """Return the version that a decision had before decisions had leases, or None if it had none.

    Programs may have saved it for `if_version`. It is the hash of the same decision without its last two fields.
    """
    version = decode(payload)
    state = version.state
    if not isinstance(state, Decision) or state.lease is not None:
        return None
    fields = (Decision.__struct_config__.tag, state.index, state.proposal, state.text)
    return blake2b(msgpack.encode((version.epoch, fields), order="deterministic"), digest_size=10).hexdigest()
