"""The token and the TLS context of a command. They follow the files of `Client()`.

The environment may name those files for another program, or before they exist. So a command goes on without a token or
certificate that it cannot use, and reports it if the node then refuses. It never goes on without the files that
verify the node. A wrong option is an error at once.
"""

import json
import os
import socket
import ssl
import time
from base64 import urlsafe_b64decode
from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

import typer

from mpreg_cli.program.exits import say
from mpreg_cli.program.text import clean
from mpreg_client.connection.environment import check_plain_token, default_tls, default_token
from mpreg_client.connection.reloading import ReloadingContext, TlsFiles
from mpreg_core.errors import ConfigError
from mpreg_core.names import is_loopback


class Credentials(NamedTuple):
    """The credentials at one moment. Without `tls`, the system's CAs are trusted."""

    token: str
    tls: ssl.SSLContext | None


class TokenSource:
    """The token of an option or of the environment. `problem` says why its file gives none. Raises `ConfigError`."""

    def __init__(self, token: str, cert: str = "", *, for_http: bool = False) -> None:
        self._source, self._for_http = token or default_token(cert), for_http
        self._token = "" if callable(self._source) else self._checked(self._source, "--token")
        self.problem: ConfigError | None = None

    def current(self) -> str:
        """Read the file again. While it is being replaced, its previous content counts."""
        if callable(self._source):
            where, self.problem = f"MPREG_TOKEN_FILE={os.environ.get('MPREG_TOKEN_FILE')}", None
            try:
                self._token = self._checked(self._source(), where) or self._token
            except OSError as error:
                self.problem = ConfigError(f"expected a file with a token: {error}", where=where)
            except ConfigError as error:
                self.problem = error
        if self._token:
            self.problem = None
        return self._token

    def _checked(self, token: str, where: str) -> str:
        if self._for_http and (not (token.isascii() and token.isprintable()) or " " in token):
            raise ConfigError("expected printable ASCII without spaces", where=where)
        return token


def has_expired(token: str) -> bool:
    """True if the token is a JWT whose claim `exp` has passed. It serves only for advice, and verifies nothing."""
    with suppress(ValueError, LookupError, TypeError):
        claims = json.loads(urlsafe_b64decode(token.split(".")[1] + "=="))
        return bool(claims["exp"] < time.time())
    return False


def usable_tls(
    ca: str, cert: str, key: str, *, for_https: bool = False
) -> tuple[ReloadingContext | None, ConfigError | None]:
    """Return the context of `default_tls`, and why it lacks the certificate of the variables.

    Raises `ConfigError` for an option, a CA or a revocation list that is unusable.
    """
    try:
        return default_tls(ca, cert, key, for_https=for_https), None
    except ConfigError as error:
        problem = error
    from mpreg_client.connection.tls import https_context, tls_context  # it imports anyio, which delays a command

    default_ca, crl = (os.environ.get(it, "").strip() for it in ("MPREG_CA_FILE", "MPREG_CRL_FILE"))
    files, tls = TlsFiles(ca or default_ca, cert, key, crl), None
    if files.ca:
        with suppress(ConfigError):
            tls = ReloadingContext(files, https_context if for_https else tls_context)
    if tls is None and (files.ca or crl):
        raise problem
    say(f"warning: some TLS files are not used: {clean(str(problem))}")
    return tls, problem


class CredentialSource:
    """The credentials for the HTTP API at `host`. The rest comes from options. Raises `typer.BadParameter`."""

    def __init__(self, token: str, ca: str = "", cert: str = "", key: str = "", *, host: str, is_https: bool) -> None:
        addresses = [host] if is_https or is_loopback(host) else _addresses(host)
        self.is_local = all(map(is_loopback, addresses))
        self._exposure = None if is_https else _exposure(addresses)
        try:
            self._token = TokenSource(token.strip(), cert, for_http=True)
            self._tls, self._tls_problem = usable_tls(ca, cert, key, for_https=True) if is_https else (None, None)
        except ConfigError as error:
            raise _wrong_use(error) from None
        self.cert_file = self._tls.files.cert if self._tls else ""
        self.ca_file = self._tls.files.ca if self._tls else ""

    def current(self) -> Credentials:
        """Read what has changed."""
        token = self._token.current()
        return Credentials("" if token and self._exposure else token, self._tls.current() if self._tls else None)

    def require_tls(self) -> None:
        """Raise `typer.BadParameter` if a TLS file was left out."""
        if self._tls_problem is not None:
            raise _wrong_use(self._tls_problem)

    def require_identity(self) -> None:
        """Raise `typer.BadParameter` if a file was left out that may have identified the caller."""
        if self._token.problem is not None:
            raise _wrong_use(self._token.problem)
        if not self._token.current():
            self.require_tls()
        elif self._exposure is not None:
            raise _wrong_use(self._exposure)


def _exposure(addresses: Sequence[str]) -> ConfigError | None:
    """Return why a token is kept back: it would cross a network in plain text."""
    try:
        for address in addresses:
            check_plain_token(address, "use https:// in --api or MPREG_API, with MPREG_CA_FILE")
    except ConfigError as error:
        return error
    return None


def _addresses(host: str) -> list[str]:
    """Return the addresses of a host, or its name if only a proxy may know them. 0.0.0.0 leads to loopback."""
    try:
        found = [str(address[0]) for *_, address in socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)]
    except OSError, ValueError:
        return [host]
    return [address for address in found if address not in ("0.0.0.0", "::")]


def _wrong_use(error: ConfigError) -> typer.BadParameter:
    return typer.BadParameter(error.message, param_hint=error.where or None)
