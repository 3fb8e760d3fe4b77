"""Use a federation without running a node: request, serve, publish, subscribe, share values and hold locks.

`__init__.pyi` is the list of the names that this package exports. They load on first use, because nodes need only the
definitions that they share with clients.
"""

from mpreg_core.exports import lazy_exports

__version__ = "0.6.0"

_HOME, __getattr__, __dir__ = lazy_exports(globals())
