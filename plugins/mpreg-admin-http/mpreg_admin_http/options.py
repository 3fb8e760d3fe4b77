"""The options of `admin-http`."""

import re

from msgspec import Struct

_AUTHORITY = r"([\w.-]+|\[[0-9A-Fa-f:.]+\])(:\d+)?"


class AdminHttpOptions(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Options of the HTTP API. The sections `network` and `monitoring` say where it listens.

    - `insecure`: serve on any address without authentication. Anyone who reaches the port is then an admin, and can
      stop the node. Use it only on a trusted network.
    - `tls`: whether other machines must use HTTPS even with `security.network_is_encrypted` or `tls_optional`. It needs
      `security.tls_enabled`, which alone turns HTTPS on.
    - `audit_file`: a file that gets a line of JSON for each write and each refused call: who, from where, what, and the
      result.
    - `allowed_hosts`: the public names of a reverse proxy in front of this node, as `NAME` or `NAME:PORT`. On a
      loopback address, the API refuses any other `Host` header than these, the local names and the node's id.
    - `proxy_authenticates`: whether that proxy admits only administrators. Otherwise `allowed_hosts` needs
      `security.authentication`.
    - `allowed_origins`: the sites whose pages may call this node, such as `https://shop.example.com`, or `*` for all.
      They get the headers of CORS.
    - `path_prefix`: the path below which a reverse proxy serves the API, such as `/mpreg`, if the proxy does not strip
      it. Paths without the prefix keep working.
    """

    insecure: bool = False
    tls: bool = False
    audit_file: str | None = None
    allowed_hosts: tuple[str, ...] = ()
    proxy_authenticates: bool = False
    allowed_origins: tuple[str, ...] = ()
    path_prefix: str = ""

    def __post_init__(self) -> None:
        for host in self.allowed_hosts:
            if not re.fullmatch(_AUTHORITY, host, re.ASCII):
                expected = "expected allowed_hosts as NAME or NAME:PORT, without a scheme, a path or a wildcard"
                raise ValueError(f"{expected}, got {host!r}")
        for origin in self.allowed_origins:
            if not re.fullmatch(rf"\*|[A-Za-z][\w+.-]*://{_AUTHORITY}/?", origin, re.ASCII):
                expected = "expected allowed_origins such as https://shop.example.com, without a path or a wildcard"
                raise ValueError(f"{expected}, got {origin!r}")
        if not re.fullmatch(r"(/[\w~-][\w.~-]*)*/?", self.path_prefix, re.ASCII):
            raise ValueError(f"expected path_prefix as a path such as /mpreg, got {self.path_prefix!r}")
