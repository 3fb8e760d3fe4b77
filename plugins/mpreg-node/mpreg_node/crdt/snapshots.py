"""Snapshot format of a store, used by its journal, other replicas and consensus checkpoints."""

from collections.abc import Sequence

import msgspec
from msgspec import Struct

from mpreg_core.api.state import Scope
from mpreg_core.errors import ProtocolError
from mpreg_core.frames.codec import DECODE_ERRORS
from mpreg_node.crdt.keys import FullKey, read_path


class Snapshot(Struct, frozen=True, array_like=True):
    """A store, or some keys of one, as bytes. Fields are only ever appended, with defaults."""

    revision: int
    clock: int
    entries: list[tuple[Scope, str, bytes]]
    dormant: list[tuple[Scope, str, bytes]] = []


def read_snapshot(data: bytes) -> tuple[Snapshot, Sequence[tuple[FullKey, bytes]]]:
    """A snapshot, and the version of each key in it. Raises `ProtocolError`."""
    try:
        snapshot = msgspec.msgpack.decode(data, type=Snapshot)
    except (*DECODE_ERRORS, ValueError) as error:
        raise ProtocolError(f"expected a snapshot of the store, got invalid bytes: {error}") from None
    return snapshot, read_entries(snapshot.entries)


def read_entries(entries: Sequence[tuple[Scope, str, bytes]]) -> Sequence[tuple[FullKey, bytes]]:
    """The keys in a list of a snapshot, with their versions. Raises `ProtocolError`."""
    try:
        return [(read_path(scope, path), payload) for scope, path, payload in entries]
    except ValueError as error:
        raise ProtocolError(f"expected a snapshot of the store, got invalid bytes: {error}") from None
