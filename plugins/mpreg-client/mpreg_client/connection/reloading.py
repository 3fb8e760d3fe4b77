"""A TLS context that follows its files. An `SSLContext` cannot forget a CA, so each change builds a new one."""

import logging
import ssl
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple, Self

from mpreg_client.connection.files import version_of
from mpreg_core.errors import ConfigError

logger = logging.getLogger("mpreg.client")


class TlsFiles(NamedTuple):
    """The arguments of `tls_context`."""

    ca: str
    cert: str
    key: str
    crl: str


class ReloadingContext(ssl.SSLContext):
    """Wraps each socket with the latest context that `build` made of `files`. Raises `ConfigError` for the first."""

    def __new__(cls, *_: object) -> Self:
        return super().__new__(cls, ssl.PROTOCOL_TLS_CLIENT)

    def __init__(self, files: TlsFiles, build: Callable[[str, str, str, str], ssl.SSLContext]) -> None:
        self.files = TlsFiles(*(file and str(Path(file).absolute()) for file in files))  # the program may `chdir`
        self._build = build
        self._version = self._refused = version_of(*self.files)
        self._context = build(*files)
        self.check_hostname = self._context.check_hostname

    def current(self) -> ssl.SSLContext:
        """Return the context of the latest valid files. A certificate and its key are seldom replaced at once."""
        if (version := version_of(*self.files)) != self._version:
            try:
                self._context, self._version = self._build(*self.files), version
            except ConfigError as error:
                if version != self._refused:
                    text = "the client keeps its previous TLS files: %s"
                    logger.warning(text, error.message, extra={"event": "ConfigDoubted"})
                self._refused = version
        return self._context

    def wrap_socket(self, *args: Any, **options: Any) -> ssl.SSLSocket:
        """See `SSLContext`."""
        return self.current().wrap_socket(*args, **options)


def files_of(context: ssl.SSLContext | None) -> TlsFiles:
    """Return the files of a context. They are empty if a program has built it."""
    return context.files if isinstance(context, ReloadingContext) else TlsFiles("", "", "", "")
