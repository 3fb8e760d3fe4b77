"""The client library, and the deployment guide's import paths over `mpreg_node`."""

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from mpreg import sync as sync
    from mpreg_client import Client as Client


def __getattr__(name: str) -> object:
    """`Client` and `sync` load on first use, because nodes import this package as well."""
    if name == "Client":
        from mpreg_client import Client

        return Client
    if name == "sync":
        return import_module("mpreg.sync")
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
