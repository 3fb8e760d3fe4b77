"""The fields of a Consul registration that change DNS answers. mpreg-consul stores them in tags.

Any application may set any tag, so a wrong value counts as none.
"""

from collections.abc import Iterator
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address, ip_address

import msgspec

from mpreg_core import Instance

SERVERS = "consul"
"""The service of Consul's servers. A region's hubs stand for them."""


class _Addressed(msgspec.Struct):
    address: str = ""


def warning_weight(instance: Instance) -> int | None:
    """Return `Weights.Warning` if the instance is one of Consul's, and its worst check warns."""
    warns = instance.status == "degraded" and any(check.status == "degraded" for check in instance.checks)
    if not warns or "consul.id" not in instance.tags:
        return None
    text = instance.tags.get("consul.warning", "")
    return int(text) if text.isdecimal() and len(text) <= 5 else 1


def has_port(instance: Instance) -> bool:
    """False if it was registered without a `Port`."""
    return "port" not in instance.tags.get("consul.omitted", "")


def lan_addresses(instance: Instance) -> Iterator[IPv4Address | IPv6Address]:
    """Yield the `TaggedAddresses` that replace `Address` in their family. The first is the target of the SRV record."""
    if text := instance.tags.get("consul.addresses"):
        for tag in ("lan_ipv6", "lan_ipv4"):
            with suppress(KeyError, ValueError, msgspec.DecodeError, RecursionError):
                yield ip_address(msgspec.json.decode(text, type=dict[str, _Addressed])[tag].address)


def node_of(instance: Instance) -> tuple[str, str] | None:
    """Return the name and the address of its agent, or of its node of `catalog/register`."""
    with suppress(KeyError, msgspec.DecodeError, RecursionError):
        if address := msgspec.json.decode(instance.tags["consul.node"], type=_Addressed).address:
            return instance.tags["consul.agent"], address
    return None
