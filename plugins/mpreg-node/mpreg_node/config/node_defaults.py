"""The defaults of the section `node` that depend on the machine: the data directory and the id."""

import os
import socket
from collections.abc import Mapping
from pathlib import Path

from msgspec.structs import replace

from mpreg_node.config.model import NodeConfig
from mpreg_node.storage.owner import earlier_ids, has_run_in


def with_node_defaults(config: NodeConfig, env: Mapping[str, str]) -> NodeConfig:
    """Give a hub its data directory, and a node without an id the stored one, or else the host's name."""
    node, has_id = config.node, ("node", "id") in config.origins
    if not has_id:
        node = replace(node, id=socket.gethostname().partition(".")[0])
    if node.data_dir is None and node.storage == "disk":
        default = _state_directory({**os.environ, **env})
        if node.hub_tier != "cluster" or has_run_in(Path(default, node.id), config):  # the file was that of a hub
            node = replace(node, data_dir=default)
    if not has_id and len(stored := earlier_ids(replace(config, node=node))) == 1:
        node = replace(node, id=stored[0])
    return replace(config, node=node)


def _state_directory(env: Mapping[str, str]) -> str:
    if of_systemd := env.get("STATE_DIRECTORY", "").partition(":")[0]:
        return of_systemd
    if os.path.isabs(of_user := env.get("XDG_STATE_HOME", "")):
        return str(Path(of_user, "mpreg"))
    return str(Path(env.get("HOME") or os.path.expanduser("~"), ".local/state/mpreg"))
