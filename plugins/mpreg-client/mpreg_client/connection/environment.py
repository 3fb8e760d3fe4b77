"""The defaults of clients and commands: the `MPREG_*` variables, the host and the process id."""

import os
import re
import socket
from collections.abc import Callable
from pathlib import Path
from secrets import token_hex

from mpreg_client.connection.reloading import ReloadingContext, TlsFiles
from mpreg_core.errors import ConfigError
from mpreg_core.names import is_loopback
from mpreg_core.text_files import read_text_file

TLS_VARIABLES = ("MPREG_CA_FILE", "MPREG_CERT_FILE", "MPREG_KEY_FILE", "MPREG_CRL_FILE")
"""The arguments of `tls_context`, in their order."""

CLIENT_VARIABLES = ("MPREG_HUBS", "MPREG_TOKEN", "MPREG_TOKEN_FILE", *TLS_VARIABLES)

ENCRYPTED_VARIABLE = "MPREG_NETWORK_IS_ENCRYPTED"
"""Allows tokens without TLS. A node reads it as its key `security.network_is_encrypted`."""

TOKEN_FILE_BYTES_MAX = 64 * 1024

HOST_CHARACTERS_MAX = 47
"""What a name of 63 characters leaves for the host."""


def default_name() -> str:
    """Return `HOST-PID-RANDOM`. A process may have several clients, and containers may share a host name and a pid."""
    host = re.sub(r"[^A-Za-z0-9_-]", "-", socket.gethostname().partition(".")[0])
    host = host[-HOST_CHARACTERS_MAX:].strip("-_")  # the names of pods differ at the end
    return f"{host or 'client'}-{os.getpid()}-{token_hex(3)}"


def default_hubs() -> tuple[str, ...]:
    """Return the addresses in `MPREG_HUBS`, which commas or spaces separate."""
    return tuple(_read("MPREG_HUBS").replace(",", " ").split())


def default_token(cert_file: str = "") -> str | Callable[[], str]:
    """Return `MPREG_TOKEN`, or a function that reads `MPREG_TOKEN_FILE`. Raises `ConfigError`.

    A command's `cert_file` overrides that file, because a hub would take the token's identity.
    """
    token, file = _read("MPREG_TOKEN"), _read("MPREG_TOKEN_FILE")
    if token and file:
        raise ConfigError("expected MPREG_TOKEN or MPREG_TOKEN_FILE, got both: unset one")
    if not file or cert_file:
        return token
    path = Path(file).absolute()
    return lambda: read_text_file(path, TOKEN_FILE_BYTES_MAX).strip()


def check_plain_token(address: str, remedy: str) -> None:
    """Raise `ConfigError` unless a token may go to an address without TLS. `remedy` says how to use TLS."""
    if not (is_loopback(address) or _read(ENCRYPTED_VARIABLE).lower() in ("1", "true", "yes", "on")):
        raise ConfigError(
            f"expected TLS for a token to another machine, so none was sent to {address}: {remedy}; "
            f"on a network that is encrypted by other means, set {ENCRYPTED_VARIABLE}=true"
        )


def default_tls(
    ca_file: str = "", cert_file: str = "", key_file: str = "", *, for_https: bool = False
) -> ReloadingContext | None:
    """Return a context that follows the files in `TLS_VARIABLES`, or None without any. Raises `ConfigError`.

    The arguments override the variables. Another certificate does not get the key of the variables.
    """
    given = ", ".join(filter(_read, TLS_VARIABLES))
    if not given and not ca_file:
        return None
    from mpreg_client.connection.tls import https_context, tls_context  # it imports anyio, which delays a command

    ca, cert, key, crl = map(_read, TLS_VARIABLES)
    files = TlsFiles(ca_file or ca, cert_file or cert, key_file or ("" if cert_file else key), crl)
    if not files.ca:
        raise ConfigError(f"expected the federation's CA in MPREG_CA_FILE, got only {given}: set it too")
    if key and not files.cert:
        raise ConfigError(f"expected the key's certificate in MPREG_CERT_FILE, got only {given}: set it too")
    try:
        return ReloadingContext(files, https_context if for_https else tls_context)
    except ConfigError as error:
        raise ConfigError(error.message, where=given) from None


def _read(name: str) -> str:
    return os.environ.get(name, "").strip()
