"""The revoked tokens and clients of a node, from `revoked` and `revoked_file`. All methods share them."""

import hashlib
import logging
from collections.abc import Iterable

from mpreg_client.connection.files import version_of
from mpreg_core.api.identity import Identity
from mpreg_node.security.token_files import read_revocations, revocations

logger = logging.getLogger("mpreg.tokens")


class RevokedCallers:
    """The union of a file's entries and the `listed` ones. Raises `ConfigError` if the file is invalid.

    `digest` changes with the entries. `errors` are those of the file.
    """

    def __init__(self, file: str | None, listed: Iterable[str]) -> None:
        self._file = file
        self._listed = frozenset((kind, name) for kind, _, name in (entry.partition(" ") for entry in listed))
        self._version = version_of(file)
        self._use(revocations(file))
        self.errors = read_revocations(file)[1]
        for each in self.errors:
            logger.warning("a revocation may have no effect: %s", each, extra={"event": "TokenFileRefused"})

    def __contains__(self, identity: Identity) -> bool:
        return not self._entries.isdisjoint((("sub", identity.subject), ("jti", identity.token_id)))

    def read_again(self) -> None:
        """Use the file if it has changed. An error in it never lifts a revocation."""
        version = version_of(self._file)
        if version == self._version:
            return
        self._version = version
        found, self.errors = read_revocations(self._file)
        self._use(found | self._entries if self.errors else found)
        for each in self.errors:
            logger.error("a file has changed and was not fully loaded: %s", each, extra={"event": "TokenFileRefused"})

    def _use(self, entries: frozenset[tuple[str, str]]) -> None:
        self._entries = entries | self._listed
        self.digest = hashlib.sha256(ascii(sorted(self._entries)).encode()).hexdigest()
