"""The replicated key-value store: reads, ordered writes and watches."""

from functools import partial

from mpreg_core.deprecation import resolve

__getattr__ = partial(resolve, __name__)  # a module had this name
