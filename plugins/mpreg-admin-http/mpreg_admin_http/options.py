"""The options of `admin-http`."""

import re

from msgspec import Struct


class AdminHttpOptions(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Options of the HTTP API. The sections `network` and `monitoring` say where it listens.

    - `insecure`: serve on any address without authentication. Anyone who reaches the port is then an admin, and can
      stop the node. Use it only on a trusted network.
    - `tls`: whether the API and the metrics are served over HTTPS, with the node's own certificate. It needs
      `security.tls_enabled`.
    - `audit_file`: a file that gets a line of JSON for each write and each refused call: who, from where, what, and the
      result.
    - `allowed_hosts`: the public names of a reverse proxy in front of this node, as `NAME` or `NAME:PORT`. On a
      loopback address, the API refuses any other `Host` header than these, the local names and the node's id.
    - `path_prefix`: the path below which a reverse proxy serves the API, such as `/mpreg`, if the proxy does not strip
      it. Paths without the prefix keep working.
    """

    insecure: bool = False
    tls: bool = False
    audit_file: str | None = None
    allowed_hosts: tuple[str, ...] = ()
    path_prefix: str = ""

    def __post_init__(self) -> None:
        for host in self.allowed_hosts:
            if not re.fullmatch(r"([\w.-]+|\[[0-9A-Fa-f:.]+\])(:\d+)?", host, re.ASCII):
                expected = "expected allowed_hosts as NAME or NAME:PORT, without a scheme, a path or a wildcard"
                raise ValueError(f"{expected}, got {host!r}")
        if not re.fullmatch(r"(/[\w~-][\w.~-]*)*/?", self.path_prefix, re.ASCII):
            raise ValueError(f"expected path_prefix as a path such as /mpreg, got {self.path_prefix!r}")
