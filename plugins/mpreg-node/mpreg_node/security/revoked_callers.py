"""The revoked tokens and clients of a node, from `revoked` and `revoked_file`. All methods share them."""

import hashlib
import logging
from collections.abc import Iterable

from mpreg_client.connection.files import Version, version_of
from mpreg_core.api.identity import Identity
from mpreg_core.errors import ConfigError
from mpreg_node.security.token_files import LINES_NAMED, REVOKED_FILE, DoubtfulNameError, Revocations, read_revocations

logger = logging.getLogger("mpreg.tokens")


class RevokedCallers:
    """The union of a file's entries and the `listed` ones. Raises `ConfigError` if the file is invalid.

    `digest` changes with the entries. What `loaded` has read of the same file is taken over, so that an error in the
    file cannot hold up other entries.
    """

    def __init__(self, file: str | None, listed: Iterable[str], loaded: RevokedCallers | None = None) -> None:
        self._file = file
        self._listed = frozenset((kind, name) for kind, _, name in (entry.partition(" ") for entry in listed))
        self._version: Version = loaded._version if loaded is not None else version_of(file)
        self._use(loaded._of_file if loaded is not None else read_revocations(file))
        for error in self.errors if loaded is None else ():
            if not isinstance(error, DoubtfulNameError):
                raise error
            logger.warning("a revocation may have no effect: %s", error, extra={"event": "TokenFileRefused"})

    @property
    def errors(self) -> list[ConfigError]:
        """The errors of the file."""
        return self._of_file.errors

    def __contains__(self, identity: Identity) -> bool:
        return not self._entries.isdisjoint((("sub", identity.subject), ("jti", identity.token_id)))

    def read_again(self) -> None:
        """Use the file if it has changed. An error in it never lifts a revocation."""
        version = version_of(self._file)
        if version == self._version:
            return
        self._version = version
        earlier, found = self._of_file.entries, read_revocations(self._file)
        for error in found.errors:
            _log_refusal(error)
        self._use(found._replace(entries=found.entries | earlier) if found.errors else found)
        self._lift(earlier)

    def follow(self, earlier: RevokedCallers) -> None:
        """Take the place of the revocations from before a reload."""
        if self._file == earlier._file:
            self._lift(earlier._of_file.entries)

    @property
    def of_file(self) -> frozenset[tuple[str, str]]:
        """The entries in force that come from the file."""
        return self._of_file.entries

    def resume(self, earlier: frozenset[tuple[str, str]] | None) -> None:
        """Take the file's entries from before a restart, or None if the node keeps none. Raises `ConfigError`."""
        if earlier is None and self._of_file.may_be_cut:
            raise ConfigError(
                f"expected a line break at the end of {self._file}, got none, so it may be cut, and a node without a "
                "data directory cannot tell: copy the file again, or add the line break",
                where=REVOKED_FILE,
            )
        if earlier is not None and self._file is not None:
            self._lift(earlier)

    def _lift(self, earlier: frozenset[tuple[str, str]]) -> None:
        """Log the earlier entries that the file has lost. If it may be cut, keep them in force instead."""
        found = self._of_file
        if not (lost := sorted(earlier - found.entries)):
            return
        named = ", ".join(f"{kind} {name!r:.80}" for kind, name in lost[:LINES_NAMED])
        named += " and others" if len(lost) > LINES_NAMED else ""
        if not found.may_be_cut:
            logger.warning("%s no longer revokes %s", self._file, named, extra={"event": "RevocationsLifted"})
            return
        error = ConfigError(
            f"expected a line break at the end of {self._file}, got none, so it may be cut and {named} stays revoked; "
            "copy the file again, or add the line break",
            where=REVOKED_FILE,
        )
        _log_refusal(error)
        self._use(found._replace(entries=found.entries | earlier, errors=[*found.errors, error]))

    def _use(self, of_file: Revocations) -> None:
        self._of_file: Revocations = of_file
        self._entries = of_file.entries | self._listed
        self.digest = hashlib.sha256(ascii(sorted(self._entries)).encode()).hexdigest()


def _log_refusal(error: ConfigError) -> None:
    logger.error("a file has changed and was not fully loaded: %s", error, extra={"event": "TokenFileRefused"})
