"""The core of mpreg: hookspecs, the contracts of strategies, and the tools that strategies share.

`__init__.pyi` lists the public names. Each loads on first use, so importing the package costs nothing.
"""

from mpreg_core.exports import lazy_exports

__version__ = "0.6.0"

PUBLIC_MODULES = {
    "mpreg_core.sockets": "for transports that use the sockets of the operating system",
    "mpreg_core.toolbox": "for strategies: timers, a pause guard, route estimates, outlier detection",
}
"""Module -> who may import what it exports."""

_HOME, __getattr__, __dir__ = lazy_exports(globals())
