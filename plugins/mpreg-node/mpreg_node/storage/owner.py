"""The owner of a node's folder in the data directory, and the changes of identity that would hide its data.

A node keeps its journals in `DATA_DIR/ID`, so several nodes can share a data directory. The file `OWNER` in that folder
describes the node that ran there last. By it, a node tells a neighbour from itself under an earlier id.
"""

import os
from contextlib import suppress
from pathlib import Path
from urllib.parse import unquote

import msgspec
from msgspec import Struct

from mpreg_core.durable_files import OWNER_ONLY, replacing
from mpreg_core.errors import StorageError
from mpreg_core.frames.codec import DECODE_ERRORS
from mpreg_core.ids import PoolId, Tier
from mpreg_core.names import pool_id, tier_name
from mpreg_node.config.model import NodeConfig
from mpreg_node.config.problems import NOWHERE, Layer
from mpreg_node.kernel.bindings import NODE_JOURNAL
from mpreg_node.storage.folders import folder_of, is_locked

OWNER = "owner.json"


class Owner(Struct, frozen=True):
    """A node's identity, without its id.

    - `listens`: its configured host and membership port. It is empty if the system chooses the port.
    - `config_file`: the path of its configuration. It is empty if a flag names the id, as for several nodes that run
      from one file.
    - `has_id`: its configuration names the id.
    """

    federation: str
    region: str
    tier: Tier
    listens: str
    config_file: str
    has_id: bool

    @classmethod
    def of(cls, config: NodeConfig) -> Owner:
        """Return the owner that a configuration describes."""
        node, network = config.node, config.network
        listens = f"{network.listen_host}:{network.membership_port}" if network.membership_port else ""
        origin = config.origins.get(("node", "id"))
        file = config.file if origin is None or origin.layer != Layer.FLAG else ""
        return cls(config.federation.name, node.region, node.hub_tier, listens, file, origin is not None)

    def pools(self, node: str) -> set[PoolId]:
        """Return the pools whose decisions a hub keeps."""
        regional, local = pool_id("regional", self.region), pool_id("local", node)
        by_tier = {"global": {"global"}, "regional": {"global", regional}, "local": {regional, local}}
        return by_tier.get(self.tier, set())


def read_owner(folder: Path) -> Owner | None:
    """Return the owner of a node's folder, or None if it has no such file. Raises `StorageError`."""
    try:
        text = (folder / OWNER).read_bytes()
    except OSError, ValueError:  # the start reports a directory that cannot be used
        return None
    try:
        return msgspec.json.decode(text, type=Owner)
    except DECODE_ERRORS as error:
        message = f"expected the JSON that a node wrote: {error}; delete the file, and the node writes it again"
        raise StorageError(message, where=str(folder / OWNER)) from None


def write_owner(folder: Path, owner: Owner) -> None:
    """Record who runs in a folder. Raises `OSError`."""
    if read_owner(folder) != owner:
        with replacing(folder / OWNER, OWNER_ONLY) as file:
            file.write(msgspec.json.encode(owner) + b"\n")


def has_run_in(folder: Path, config: NodeConfig) -> bool:
    """True if the node of this configuration file is the owner of a folder."""
    with suppress(StorageError):
        return bool(config.file) and (stored := read_owner(folder)) is not None and stored.config_file == config.file
    return False


def earlier_ids(config: NodeConfig) -> list[str]:
    """Return the other ids under which this node has stored data. Empty if it has a folder under its own id."""
    folders: list[Path] = []
    if config.node.data_dir is not None and not os.path.lexists(Path(config.node.data_dir, config.node.id)):
        with suppress(OSError, ValueError):  # the start reports a directory that cannot be used
            folders = sorted(Path(config.node.data_dir).iterdir())
    return [folder.name for folder in folders if os.path.isdir(folder / NODE_JOURNAL) and _was_own(folder, config)]


def _was_own(folder: Path, config: NodeConfig) -> bool:
    """A node is known by its configuration file or by its address.

    All hubs of a user share the default directory, and many use the same address. So there, the address counts only
    among nodes without an id.
    """
    try:
        stored = read_owner(folder)
    except StorageError:  # its own node reports that
        return False
    if stored is None:  # it has one of the formats without that file
        return not is_locked(folder)
    own = Owner.of(config)
    have_no_id, has_address = not (stored.has_id or own.has_id), stored.listens == own.listens != ""
    if ("node", "data_dir") in config.origins:
        return have_no_id or has_address
    has_file = stored.config_file == own.config_file
    if have_no_id:
        return has_file or has_address
    is_in_file = config.origins.get(("node", "id"), NOWHERE).layer == Layer.FILE
    return has_file and bool(own.config_file) and (is_in_file or has_address)


def check_owner(config: NodeConfig) -> None:
    """Raise `StorageError` if a changed id, federation, region or tier would hide stored data."""
    node, own = config.node, Owner.of(config)
    if node.data_dir is None:
        return
    folder = Path(node.data_dir, node.id)
    if earlier := [name for name in earlier_ids(config) if not is_locked(folder.with_name(name))]:
        message = (
            f"expected the data of node {node.id}, got that of {' and '.join(earlier)}; to use it, set node.id to "
            f"{' or '.join(earlier)}; to start without it, create the empty folder {folder}"
        )
        raise StorageError(message, where=node.data_dir)
    if (stored := read_owner(folder)) is not None and stored.federation != own.federation:
        message = (
            f"expected the data of federation {own.federation}, got that of {stored.federation}; set federation.name "
            f"back, or give this node another node.data_dir; if you are renaming the federation, delete {OWNER} here"
        )
        raise StorageError(message, where=str(folder))
    if stored is not None and not (own.has_id or stored.has_id or _was_own(folder, config)):
        message = (
            f"expected the data of this hub, got that of one at {stored.listens or 'another address'}, with "
            f"{stored.config_file or 'no configuration file'}; to use it, set node.id to {node.id}; else set another id"
        )
        raise StorageError(message, where=str(folder))
    found, served = _stored_pools(folder), own.pools(node.id)
    if stored is not None:
        found &= stored.pools(node.id)
    elif served <= found:  # the node has run like this before, so its other journals were left behind earlier
        return
    for pool in sorted(found - served):
        back = f" to {stored.region} and {tier_name(stored.tier)}" if stored else ""
        message = (
            f"expected no data of pool {pool}, which a {tier_name(own.tier)} node of region {own.region} cannot "
            f"serve; set node.region and node.hub_tier back{back}; to give up this node's copy of that pool's keys, "
            f"locks and jobs, move {folder_of(f'{pool}/')}* out of this folder"
        )
        raise StorageError(message, where=str(folder))


def _stored_pools(folder: Path) -> set[PoolId]:
    """Return the pools of which a folder has a journal. Such a journal's name is `POOL/PART`."""
    return {unquote(path.name).partition("/")[0] for path in folder.glob(f"*{folder_of('/')}*")}
