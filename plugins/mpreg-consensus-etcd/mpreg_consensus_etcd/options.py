"""The options of `etcd`."""

import re
from typing import Annotated

from msgspec import Meta, Struct

from mpreg_core import PROPOSALS_MAX

ENDPOINT = re.compile(r"https?://([^/@\s]*@)?([\w.-]+|\[[\w:.%]+\])(:\d{1,5})?(/[!-~]*)?", re.ASCII)


class EtcdOptions(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Endpoints and credentials of the etcd cluster.

    - `endpoints`: the client URLs. List all members of the etcd cluster. After any failure, the next is tried.
    - `prefix`: the prefix of all keys. The names of the federation and of the pool follow it.
    - `username`, `password_file`: the credentials, if etcd has authentication enabled. The file holds the password.
    - `ca_file`: the CA certificates that verify etcd's certificate. By default, the system's.
    - `cert_file`, `key_file`: this node's client certificate, if etcd requires one. If etcd has authentication
      enabled, the certificate must have no common name.
    - `timeout`: seconds without a response before the next endpoint is tried. `mpreg health` reports it, too.
    - `max_proposals`: proposals of this node that may be in flight. Further writes wait for room.
    """

    endpoints: Annotated[tuple[str, ...], Meta(min_length=1, max_length=99)] = ("http://127.0.0.1:2379",)
    prefix: str = "/mpreg"
    username: str = ""
    password_file: str = ""
    ca_file: str = ""
    cert_file: str = ""
    key_file: str = ""
    timeout: Annotated[float, Meta(ge=0.1, le=60)] = 3.0
    max_proposals: Annotated[int, Meta(ge=1, le=PROPOSALS_MAX)] = 1_000

    def urls(self) -> list[str]:
        """Return the endpoints without `user:password@`, which is never sent and must not show in an error."""
        return [re.sub(r"//[^/@]*@", "//", endpoint, count=1).rstrip("/") for endpoint in self.endpoints]

    def __post_init__(self) -> None:
        for endpoint in self.endpoints:
            if not ENDPOINT.fullmatch(endpoint):
                raise ValueError(f"expected endpoints as http://HOST:PORT or https://HOST:PORT, got {endpoint!r}")
        for one, other in (("username", "password_file"), ("cert_file", "key_file")):
            if bool(getattr(self, one)) != bool(getattr(self, other)):
                raise ValueError(f"expected {one} and {other} together, got one of them")
