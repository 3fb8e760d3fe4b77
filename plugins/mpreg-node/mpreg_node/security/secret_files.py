"""The files in which a node keeps its security record, its join tokens and the last entries of `revoked_file`.

Their paths are `DATA_DIR/security/ID.NAME.json`.
"""

from pathlib import Path

import msgspec

from mpreg_core.durable_files import OWNER_ONLY, make_folder, replacing
from mpreg_core.errors import StorageError
from mpreg_core.frames.codec import DECODE_ERRORS
from mpreg_core.sockets import reason_of
from mpreg_node.config.model import NodeSection

RECORD, INVITATIONS, REVOKED = "record", "invitations", "revoked"

_REMEDIES = {
    RECORD: "another node then sends its copy; if there is none, restore a backup or repeat the revocations",
    INVITATIONS: "then print new join tokens",
    REVOKED: "then check that revoked_file is whole",
}


def exists(node: NodeSection, name: str) -> bool:
    """True if the node has stored this file."""
    return node.data_dir is not None and _path(node, name).exists()


def load[T](node: NodeSection, name: str, kind: type[T]) -> T:
    """Return a file's value, or an empty one if there is no file. Raises `StorageError`."""
    if node.data_dir is None:
        return kind()
    path = _path(node, name)
    try:
        return msgspec.json.decode(path.read_bytes(), type=kind)
    except FileNotFoundError, NotADirectoryError:
        return kind()
    except OSError as error:
        raise StorageError(
            f"cannot be read: {reason_of(error)}; run this as the node's user", where=str(path)
        ) from None
    except DECODE_ERRORS:
        raise StorageError(
            f"expected JSON that a node wrote, got damage: remove it; {_REMEDIES[name]}", where=str(path)
        ) from None


def store(node: NodeSection, name: str, value: object) -> None:
    """Replace a file, if the node has a data directory. Raises `StorageError`."""
    if node.data_dir is None:
        return
    path = _path(node, name)
    try:
        make_folder(path.parent)
        with replacing(path, OWNER_ONLY, mode_max=OWNER_ONLY) as file:
            file.write(msgspec.json.encode(value))
    except OSError as error:
        raise StorageError(f"cannot be written: {reason_of(error)}", where=str(path)) from None


def _path(node: NodeSection, name: str) -> Path:
    return Path(str(node.data_dir), "security", f"{node.id}.{name}.json")
