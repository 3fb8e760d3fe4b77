"""What a global hub tells an operator who invites a host, and then that host."""

from typing import Any

from msgspec import Struct

from mpreg_node.security.record import HubTier, SecurityRecord


class Invited(Struct, frozen=True):
    """The arguments of `mpreg join`. `root` is the hash of the root CA's public key. `expires` is in Unix seconds."""

    url: str
    token: str
    root: str
    region: str
    tier: HubTier
    expires: float


class Admitted(Struct, frozen=True):
    """A new hub's configuration without its paths, the files for those by their keys, and the security record.

    `dns_allow` are the networks that may query the DNS of the admitting hub.
    """

    host: str
    config: dict[str, Any]
    dns_allow: tuple[str, ...]
    files: dict[str, bytes]
    record: SecurityRecord
