"""Which hubs may call an application in place of its own hub."""

from contextlib import suppress
from urllib.parse import urlsplit

from mpreg_client.wire.instance_checks import polled
from mpreg_core.api.clusters import Cluster
from mpreg_core.contracts.members import Member
from mpreg_core.names import is_loopback

_PLAIN = ("http", "grpc", "mpreg-openai")


def is_reachable(instance: Cluster, hub: Member, other: Member, *, network_is_encrypted: bool) -> bool:
    """True if the `other` hub would reach the same application as `hub`, and no less privately.

    A loopback address leads to another application on each machine. Between regions, TLS is needed: plain text would
    cross a public network, and a private address may be that of another server there.
    """
    if hub.address.host == other.address.host or (_is_local(hub.address.host) and _is_local(other.address.host)):
        return True
    needs_tls = hub.region != other.region and not network_is_encrypted
    for address in (*instance.endpoints, *polled(instance)):
        with suppress(ValueError):
            url = urlsplit(address)
            if _is_local(url.hostname or "") or (needs_tls and url.scheme in _PLAIN):
                return False
    return True


def _is_local(host: str) -> bool:
    return is_loopback(host) or host in ("0.0.0.0", "::")
