"""The entry point of the built-in feature `backup`."""

from typing import Any

from mpreg_core import hookimpl
from mpreg_node import FeatureAccess, FeatureSpec
from mpreg_node.builtin.backup.api import BackupApi
from mpreg_node.builtin.backup.options import BackupOptions
from mpreg_node.features.backup.feature import Backup


def _open(backup: Backup, access: FeatureAccess) -> BackupApi:
    from mpreg_node.builtin.backup.schedule import BackupSchedule  # it loads the whole node

    node: Any = access.node
    api = BackupApi(backup, access)
    BackupSchedule(node, api.copy, access.start_soon).start()
    return api


@hookimpl
def mpreg_features() -> list[FeatureSpec[Backup]]:
    """The feature `backup`."""
    summary = "Backs up and restores the state of a pool, and recovers a pool without a quorum."
    return [FeatureSpec(name="backup", summary=summary, create=Backup, api=_open, options=BackupOptions)]
