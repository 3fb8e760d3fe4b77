"""`Reads` of release 0.1.0."""

from mpreg_core.api.node import NodeApi
from mpreg_node.api.views import NodeViews


class Reads(NodeViews, NodeApi):
    """Deprecated: use `NodeViews`. This one also has the other methods of `NodeApi`, which do nothing."""
