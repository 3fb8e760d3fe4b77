"""The revoked tokens and clients of a node, from `revoked` and `revoked_file`. All methods share them."""

import hashlib
import logging
from collections.abc import Iterable

from mpreg_client.connection.files import Version, version_of
from mpreg_core.api.identity import Identity
from mpreg_core.errors import ConfigError
from mpreg_node.security.token_files import LostLinesError, read_revocations, revocations

logger = logging.getLogger("mpreg.tokens")


class RevokedCallers:
    """The union of a file's entries and the `listed` ones. Raises `ConfigError` if the file is invalid.

    `digest` changes with the entries. `errors` are those of the file. What `loaded` has read of the same file is
    taken over, so that an error in the file cannot hold up other entries.
    """

    def __init__(self, file: str | None, listed: Iterable[str], loaded: RevokedCallers | None = None) -> None:
        self._file = file
        self._listed = frozenset((kind, name) for kind, _, name in (entry.partition(" ") for entry in listed))
        self._version: Version = loaded._version if loaded is not None else version_of(file)
        self._use(loaded._of_file if loaded is not None else revocations(file))
        self.errors: list[ConfigError] = loaded.errors if loaded is not None else read_revocations(file)[1]
        for each in self.errors if loaded is None else ():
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
        self._use(found | self._of_file if self.errors else found)
        for each in self.errors:
            logger.error("a file has changed and was not fully loaded: %s", each, extra={"event": "TokenFileRefused"})

    def keep_lost_lines(self, earlier: RevokedCallers) -> None:
        """If the file has lost lines, keep in force what was read of it before."""
        if self._file == earlier._file and any(isinstance(each, LostLinesError) for each in self.errors):
            self._use(self._of_file | earlier._of_file)

    def _use(self, entries: frozenset[tuple[str, str]]) -> None:
        self._of_file, self._entries = entries, entries | self._listed
        self.digest = hashlib.sha256(ascii(sorted(self._entries)).encode()).hexdigest()
