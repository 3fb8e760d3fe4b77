"""The client for programs that are not async, as `mpreg_client.sync` has it."""

from mpreg_client.sync import Client, until_stopped

__all__ = ["Client", "until_stopped"]
