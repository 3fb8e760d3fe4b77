"""Durable job queues, for producers and workers."""

from functools import partial

from mpreg_core.deprecation import resolve

__getattr__ = partial(resolve, __name__)  # a module had this name
