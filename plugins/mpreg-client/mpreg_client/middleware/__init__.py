"""Middleware around a program's calls, handlers and loops. Tracing is one."""

from functools import partial

from mpreg_core.deprecation import resolve

__getattr__ = partial(resolve, __name__)  # a module had this name
