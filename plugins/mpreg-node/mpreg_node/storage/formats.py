"""The format of a data directory: its number, and the migration from the earlier formats.

The file `format` has the number. A directory without that file is new, or has one of the formats 1 to 6, which only its
records tell apart. `tests/stored_data` has a sample of each format.

A migration replaces journals by checkpoints, each of which is atomic, and the number is written last. It runs at each
start, so it must leave alone what it has already changed.

Some old forms cannot be rewritten here, and their readers keep them:

- Peers and backups bring back old encodings of values (`crdt/version.py`, `crdt/counter.py`, `crdt/copies.py`).
- The records of an engine belong to its plugin, which may be blocked. `quorum` and `raft` read them without tokens.
- The Consul services of format 3 need the live catalog (`mpreg_consul/format_3.py`).
"""

from collections.abc import Mapping, Sequence
from pathlib import Path

from msgspec import Raw, msgpack, structs

from mpreg_core.api.state import Scope
from mpreg_core.durable_files import OWNER_ONLY, replacing
from mpreg_core.errors import StorageError
from mpreg_node.kernel.bindings import NODE_JOURNAL, decode_remembered

FORMAT = 7
FILE = "format"

UNNUMBERED = 6
"""The highest format without a `FILE`."""

_SCOPE_OF_FIELDS: Mapping[int, Scope] = {2: "pool", 5: "federation"}
"""Number of fields of `PersistentState` in the formats 1 and 2 -> the default scope under which their keys lie."""


def read_format(folder: Path) -> int:
    """Return the format of a data directory. Raises `StorageError` if this release cannot open it."""
    file = folder / FILE
    try:
        text = file.read_bytes().strip()
    except FileNotFoundError:
        return UNNUMBERED
    if not text.isdigit() or len(text) > 9:
        got = text[:40].decode(errors="replace")
        remedy = "restore the file from a copy, or delete it if no later release has run here"
        message = f"expected the number of the data directory's format, got {got!r}; {remedy}"
        raise StorageError(message, where=str(file))
    if (found := int(text)) > FORMAT:
        message = (
            f"expected a data directory of format {FORMAT} or lower, got format {found}, which a later release wrote; "
            "nothing was changed: start that release, or restore a copy of the directory from before the upgrade"
        )
        raise StorageError(message, where=str(folder))
    return found


def write_format(folder: Path) -> None:
    """Mark a data directory as migrated."""
    with replacing(folder / FILE, OWNER_ONLY) as file:
        file.write(b"%d\n" % FORMAT)


def migrate(journals: Mapping[str, Sequence[bytes]]) -> dict[str, bytes]:
    """Return journal -> the checkpoint that brings it to `FORMAT`. Raises `UnreadableRecordError`."""
    if not (records := journals.get(NODE_JOURNAL)):
        return {}
    remembered = decode_remembered(records)
    scope = _SCOPE_OF_FIELDS.get(len(msgpack.decode(records[-1], type=list[Raw])))
    return {NODE_JOURNAL: msgpack.encode(structs.replace(remembered, data_scope=scope))} if scope else {}
