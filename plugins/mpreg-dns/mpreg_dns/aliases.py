"""Resolves endpoints whose host is a name of this zone. Neither a stub resolver nor dnsmasq follows a CNAME."""

from collections.abc import Iterable

from mpreg_dns.remote_nodes import NotFetchedError
from mpreg_dns.zone import MISSING, Host, Zone

DEPTH_MAX = 16
"""A host that takes more names in a row than this has no address."""


class Aliases:
    """The lookups for one response.

    - `followed`: name -> its hosts, for each name that was looked up.
    - `missing`: the nodes that must be fetched. Their names count as without hosts.
    - `is_fetched`, `is_certain`: as in `Found`, for all these names.
    """

    def __init__(self, zone: Zone, domain: str) -> None:
        self._zone = zone
        self._suffix = f".{domain}"
        self.followed: dict[str, list[Host]] = {}
        self.missing: list[str] = []
        self.is_fetched, self.is_certain = False, True

    def chain(self, hosts: list[Host]) -> list[Host]:
        """Return the names of this zone that are each the only host of the one before. A loop has none."""
        names: list[Host] = []
        while len(hosts) == 1 and (following := self._follow(hosts[0])) is not None:
            if len(names) == DEPTH_MAX:
                return []
            names, hosts = names + hosts, following
        return names

    def flatten(self, hosts: Iterable[Host]) -> list[Host]:
        """Return the addresses, and the names of other zones, at which some hosts end."""
        ends, seen = list[Host](), set[Host]()
        for _ in range(DEPTH_MAX + 1):
            level = {host: self._follow(host) for host in hosts if host not in seen}
            seen.update(level)
            ends += (host for host, following in level.items() if following is None)
            if not (hosts := [host for following in level.values() for host in following or ()]):
                break
        return ends

    def _follow(self, host: Host) -> list[Host] | None:
        """Return the hosts of a name of this zone, and None for any other host."""
        if not isinstance(host, str) or not (name := host.lower().removesuffix(".")).endswith(self._suffix):
            return None
        if name not in self.followed:
            try:
                found = self._zone.find(name.removesuffix(self._suffix).split("."))
            except NotFetchedError as error:
                found, self.is_fetched = MISSING, True
                self.missing += error.nodes
            self.is_fetched |= found.is_fetched
            self.is_certain &= found.is_certain or bool(found.targets)
            self.followed[name] = list(dict.fromkeys(it.host for it in found.targets))
        return self.followed[name]
