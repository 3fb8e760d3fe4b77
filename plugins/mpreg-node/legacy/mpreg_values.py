"""Deprecated: this package is now `mpreg_node.crdt`."""

import sys

from mpreg_core.deprecation import forward

forward(sys.modules[__name__])
