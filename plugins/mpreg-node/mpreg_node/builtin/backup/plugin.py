"""The entry point of the built-in feature `backup`."""

from mpreg_core import hookimpl
from mpreg_node import FeatureSpec
from mpreg_node.builtin.backup.api import BackupApi
from mpreg_node.features.backup.feature import Backup


@hookimpl
def mpreg_features() -> list[FeatureSpec[Backup]]:
    """The feature `backup`."""
    summary = "Backs up and restores the state of a pool, and recovers a pool without a quorum."
    return [FeatureSpec(name="backup", summary=summary, create=Backup, api=BackupApi)]
