"""Keeps the entries of `revoked_file` across a restart, so that a file which was cut meanwhile lifts none."""

import logging

import anyio

from mpreg_core.errors import StorageError
from mpreg_node.config.model import NodeSection
from mpreg_node.security import secret_files
from mpreg_node.security.tokens import FileAuthenticator

logger = logging.getLogger("mpreg.security")

type Entries = frozenset[tuple[str, str]]


class FileRevocations:
    """The stored copy. The constructor gives it to the authenticator, and raises `ConfigError` and `StorageError`."""

    def __init__(self, node: NodeSection, authenticator: FileAuthenticator | None) -> None:
        self._node = node
        self._stored: Entries = secret_files.load(node, secret_files.REVOKED, frozenset[tuple[str, str]])
        self._refused: Entries | None = None
        if authenticator is not None:
            authenticator.revoked.resume(None if node.data_dir is None else self._stored)

    async def store(self, authenticator: FileAuthenticator | None) -> None:
        """Store the entries if they have changed. Call it periodically, because a failure may pass."""
        if authenticator is None or (entries := authenticator.revoked.of_file) == self._stored:
            return
        try:
            await anyio.to_thread.run_sync(secret_files.store, self._node, secret_files.REVOKED, entries)
            self._stored = entries
        except StorageError as error:
            if entries != self._refused:
                logger.error("the copy of revoked_file is out of date: %s", error, extra={"event": "TokenFileRefused"})
            self._refused = entries
