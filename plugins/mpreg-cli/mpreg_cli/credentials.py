"""The token and the TLS context with which a command calls the HTTP API. They follow the files of `Client()`."""

import ssl
from contextlib import suppress
from typing import NamedTuple

import typer

from mpreg_client.connection.environment import default_tls, default_token
from mpreg_core.errors import ConfigError


class Credentials(NamedTuple):
    """The credentials at one moment. Without `tls`, the system's CAs are trusted."""

    token: str
    tls: ssl.SSLContext | None


class CredentialSource:
    """Reads the environment. The arguments come from options, and override it. Raises `typer.BadParameter`."""

    def __init__(self, token: str, ca: str = "", cert: str = "", key: str = "", *, is_https: bool) -> None:
        try:
            self._source = token.strip() or default_token(cert)
            self._tls = default_tls(ca, cert, key, for_https=True) if is_https else None
        except ConfigError as error:
            raise typer.BadParameter(error.message, param_hint=error.where or None) from None
        self._token = self._read_token()
        self.cert_file = self._tls.files.cert if self._tls else ""

    def current(self) -> Credentials:
        """Read what has changed. While a file is being replaced, its previous content counts."""
        with suppress(typer.BadParameter):
            self._token = self._read_token() or self._token
        return Credentials(self._token, self._tls.current() if self._tls else None)

    def _read_token(self) -> str:
        origin = "MPREG_TOKEN_FILE" if callable(self._source) else "--token"
        try:
            token = self._source() if callable(self._source) else self._source
        except OSError as error:
            raise typer.BadParameter(f"expected a file with a token: {error}", param_hint=origin) from None
        if not (token.isascii() and token.isprintable()) or " " in token:
            raise typer.BadParameter("expected printable ASCII without spaces", param_hint=origin)
        return token
