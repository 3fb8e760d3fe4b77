"""The hook that the node adds to those of `mpreg_core.hookspecs`."""

from collections.abc import Sequence

from mpreg_core.hookspecs import hookspec
from mpreg_node.features.spec import AnyFeatureSpec


@hookspec
def mpreg_features() -> Sequence[AnyFeatureSpec]:
    """Provide features: what each node does beside its strategies. Called once at load.

    A feature runs inside the node, so it imports from `mpreg_node`. The objects that it gets may change with each minor
    version of mpreg, so test it with each. Require only a lower bound, such as `mpreg-node>=0.5`: with an upper one,
    pip refuses to install the plugin beside the next release.
    """
    raise AssertionError
