"""mpreg plugin: a node's HTTP API, its health endpoints and its metrics page.

`__init__.pyi` lists the public names, for plugins with an HTTP port of their own. Each loads on first use.
"""

from mpreg_core.exports import lazy_exports

__version__ = "0.6.0"

_HOME, __getattr__, __dir__ = lazy_exports(globals())
