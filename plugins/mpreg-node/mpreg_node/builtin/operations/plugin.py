"""The entry point of the built-in feature `operations`."""

from typing import TYPE_CHECKING

from mpreg_core import hookimpl
from mpreg_node import FeatureAccess, FeatureContext, FeatureSpec

if TYPE_CHECKING:
    from mpreg_node.builtin.operations.api import Api
    from mpreg_node.features.operations.feature import Operations


def create(context: FeatureContext) -> "Operations":
    """Build the state machine of one node."""
    from mpreg_node.features.operations.feature import Operations  # imported by nodes

    return Operations(context)


def api(operations: "Operations", access: FeatureAccess) -> "Api":
    """Build the async API."""
    from mpreg_node.builtin.operations.api import Api

    return Api(operations, access)


@hookimpl
def mpreg_features() -> "list[FeatureSpec[Operations]]":
    """The feature `operations`."""
    summary = "Diagnoses the federation, and shows all pools and the latency of requests by hop."
    return [FeatureSpec(name="operations", summary=summary, create=create, api=api)]
