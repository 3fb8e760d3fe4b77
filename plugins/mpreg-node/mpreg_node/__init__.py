"""The node: it hosts the strategies of its pools, and adds services, replicated keys, locks and operations.

`__init__.pyi` lists the public names. Each loads on first use.
"""

from mpreg_core.exports import lazy_exports

__version__ = "0.6.0"

_HOME, __getattr__, __dir__ = lazy_exports(globals())
