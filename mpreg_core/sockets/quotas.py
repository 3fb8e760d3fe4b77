"""How many connections a server takes, and who has which share of them."""

from functools import lru_cache
from ipaddress import IPv6Network

FILES_ASSUMED = 1024
"""How many files may be open if the system does not tell."""


def connections_max(at_most: int) -> int:
    """How many connections may be open: a quarter of the files that the process may open, at most `at_most`."""
    try:  # the module is not on every system
        from resource import RLIMIT_NOFILE, getrlimit
    except ImportError:
        files = FILES_ASSUMED
    else:
        files, _ = getrlimit(RLIMIT_NOFILE)
    return at_most if files < 0 else max(16, min(at_most, files // 4))


@lru_cache(maxsize=4096)
def network_of(host: str) -> str:
    """Whose share of the places a connection takes: an IPv4 address, or a /64 of IPv6, which one machine has whole."""
    if ":" not in host or "." in host.partition("%")[0]:  # a dual-stack socket maps IPv4 into one /64
        return host.removeprefix("::ffff:")
    return str(IPv6Network((host.partition("%")[0], 64), strict=False))
