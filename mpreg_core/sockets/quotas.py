"""Connection limits of a server, in total and for each source network."""

from functools import lru_cache
from ipaddress import IPv6Network

FILES_ASSUMED = 1024
"""The limit of open files, if the system reports none."""


def connections_max(at_most: int) -> int:
    """Return the connection limit: a quarter of the process's limit of open files, and at most `at_most`."""
    try:  # the module is not on every system
        from resource import RLIMIT_NOFILE, getrlimit
    except ImportError:
        files = FILES_ASSUMED
    else:
        files, _ = getrlimit(RLIMIT_NOFILE)
    return at_most if files < 0 else max(16, min(at_most, files // 4))


@lru_cache(maxsize=4096)
def network_of(host: str) -> str:
    """Return the source network whose quota a connection uses: an IPv4 address, or an IPv6 /64, which one machine has
    whole.
    """
    if ":" not in host or "." in host.partition("%")[0]:  # a dual-stack socket maps IPv4 into one /64
        return host.removeprefix("::ffff:")
    return str(IPv6Network((host.partition("%")[0], 64), strict=False))
