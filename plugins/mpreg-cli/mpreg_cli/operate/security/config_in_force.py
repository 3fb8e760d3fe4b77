"""Loads a node's configuration with the changes of `mpreg security`, for commands that run on its host."""

from collections.abc import Sequence

from mpreg_cli.program.exits import say
from mpreg_core import StorageError
from mpreg_node import NodeConfig, load_config
from mpreg_node.runtime.clock import wall_ms
from mpreg_node.security import secret_files
from mpreg_node.security.overlay import overlay
from mpreg_node.security.record import EMPTY, SecurityRecord


def stored_record(config: NodeConfig) -> SecurityRecord:
    """Return the node's security record. If this user cannot read it, warn and return an empty one."""
    try:
        return secret_files.load(config.node, secret_files.RECORD, SecurityRecord)
    except StorageError as error:
        say(f"warning: any changes of `mpreg security` are left out: {error}")
        return EMPTY


def load_in_force(path: str | None, sets: Sequence[str] = ()) -> NodeConfig:
    """As `load_config`."""
    config = load_config(path, sets=sets)
    return overlay(config, stored_record(config), wall_ms())
