"""Which service has which address and model, and whether a team's instance may have one too.

An application trusts what reaches its port, and the gateway finds a service by its model. So a team that registered
either would get another team's data.
"""

from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import lru_cache
from ipaddress import ip_address
from typing import NamedTuple
from urllib.parse import urlsplit

from mpreg_client.wire.instance_checks import polled
from mpreg_core.api.catalog import Instance
from mpreg_core.api.clusters import NODE_SERVICE, Cluster, Registrant
from mpreg_core.api.models import DEFAULT_MODEL_TAG, models_in
from mpreg_core.names import Endpoint, is_address, is_loopback
from mpreg_node.access.authorization import Authorization

type Claim = Endpoint | str
"""An address, or the name of a model."""

type Resolve = Callable[[str], Sequence[str]]
"""Returns the known addresses of a host name."""

_TLS_SCHEMES = ("https", "grpcs", "mpreg-openais")
_THIS_MACHINE = "127.0.0.1"


class Site(NamedTuple):
    """Where an instance is registered: the region and the host of its hub. They give its addresses their meaning."""

    region: str
    host: str


class Holder(NamedTuple):
    """An instance with a claim."""

    service: str
    id: str
    registrant: Registrant

    def precedes(self, instance: Cluster) -> bool:
        """True if it keeps a claim that a team's instance has too: it is an operator's, or has had it for longer."""
        assert instance.registrant is not None
        ours, theirs = (self.registrant.since_ms, self.id), (instance.registrant.since_ms, instance.id)
        return not self.registrant.roles or ours < theirs

    def is_foreign(self, instance: Cluster, authorization: Authorization) -> bool:
        """True unless the team of an instance has registered this one too, or may serve its service."""
        if self.service == NODE_SERVICE:  # it describes a machine, and takes no calls
            return False
        assert instance.registrant is not None
        roles = instance.registrant.roles
        is_own = self.id == instance.id and self.service in instance.services
        return not (is_own or roles == self.registrant.roles or authorization.decide(roles, "serve", self.service).role)


def held_by(instance: Cluster | Instance) -> list[Claim]:
    """Return what an instance keeps from other teams. The checks of its node are those of all instances there."""
    return _claims(instance, (it.address for it in instance.checks if not it.of_node))


def wanted_by(instance: Cluster) -> list[Claim]:
    """Return what a team's instance needs."""
    return _claims(instance, polled(instance))


def _claims(instance: Cluster | Instance, checked: Iterable[str]) -> list[Claim]:
    """A check sends a request and shows its response, unless it only connects."""
    urls = *instance.endpoints, *(it for it in (instance.check, *checked) if not it.startswith("tcp:"))
    return list(dict.fromkeys((*filter(None, map(address_of, urls)), *models_in(instance.tags))))


@lru_cache(maxsize=16_384)
def address_of(url: str) -> Endpoint | None:
    """Return the host and the port of a URL, if it has them."""
    with suppress(ValueError):
        parts = urlsplit(url)
        if host := (parts.hostname or "").removesuffix("."):
            return Endpoint(host, parts.port or (443 if parts.scheme in _TLS_SCHEMES else 80))
    return None


def keys_of(claim: Claim, site: Site, resolve: Resolve) -> set[Hashable]:
    """Return values of which two claims share one if they may lead to the same place.

    Loopback stands for the hub's machine. Each region may use a private address or a name for something else.
    """
    if isinstance(claim, str):
        return {claim.removesuffix(DEFAULT_MODEL_TAG)}
    hosts = {*_spellings(claim.host, resolve)}
    if _THIS_MACHINE in hosts:
        hosts = hosts - {_THIS_MACHINE} | {*_spellings(site.host, resolve)}
    return {("" if _is_unique(host) else site.region, host, claim.port) for host in hosts}


def _spellings(host: str, resolve: Resolve) -> Iterator[str]:
    for each in (host,) if is_address(host) or is_loopback(host) else (host, *resolve(host)):
        yield _canonical(each)


@lru_cache(maxsize=16_384)
def _canonical(host: str) -> str:
    if not is_address(host):
        return _THIS_MACHINE if is_loopback(host) else host
    address = ip_address(host.partition("%")[0])
    address = getattr(address, "ipv4_mapped", None) or address
    return _THIS_MACHINE if address.is_loopback or address.is_unspecified else str(address)


@lru_cache(maxsize=16_384)
def _is_unique(host: str) -> bool:
    """Hubs that advertise loopback share one machine, whatever their regions."""
    return is_address(host) and (host == _THIS_MACHINE or ip_address(host).is_global)
