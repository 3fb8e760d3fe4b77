"""The entry point of the built-in feature `swap`."""

from typing import TYPE_CHECKING

from mpreg_core import hookimpl
from mpreg_node import FeatureAccess, FeatureContext, FeatureSpec

if TYPE_CHECKING:
    from mpreg_node.builtin.swap.api import SwapApi
    from mpreg_node.features.swap.feature import Swaps


def create(context: FeatureContext) -> "Swaps":
    """Build the state machine of one node."""
    from mpreg_node.features.swap.feature import Swaps  # imported by nodes

    return Swaps(context)


def api(swaps: "Swaps", access: FeatureAccess) -> "SwapApi":
    """Build the async API."""
    from mpreg_node.builtin.swap.api import SwapApi

    return SwapApi(swaps, access)


@hookimpl
def mpreg_features() -> "list[FeatureSpec[Swaps]]":
    """The feature `swap`."""
    summary = "Swaps the strategies of a pool without downtime."
    return [FeatureSpec(name="swap", summary=summary, create=create, api=api)]
