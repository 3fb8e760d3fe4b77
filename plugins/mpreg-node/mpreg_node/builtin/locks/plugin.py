"""The entry point of the built-in feature `locks`."""

from collections.abc import Sequence

from mpreg_core import hookimpl
from mpreg_node import FeatureSpec
from mpreg_node.builtin.locks.api import LocksApi
from mpreg_node.features.locks.feature import Locks


@hookimpl
def mpreg_features() -> Sequence[FeatureSpec[Locks]]:
    """The feature `locks`."""
    summary = "Distributed locks with a wait queue; a lock is released if its holder dies."
    return (FeatureSpec(name="locks", summary=summary, create=Locks, api=LocksApi),)
