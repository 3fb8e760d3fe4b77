"""The times of a lease that its holder and the hubs must agree on."""

from mpreg_core.limits import REQUEST_TIMEOUT_S_MAX

MARGIN = 0.1
"""Share of the TTL that a holder gives up, so that its body has ended when the lease expires."""

RENEW = 0.3
"""Share of the TTL after which a holder renews."""

DECISION_S_MAX = 0.9 * REQUEST_TIMEOUT_S_MAX


def decision_s(ttl_s: float) -> float:
    """Return the timeout of a renewal: from when it is due until the holder's time is up."""
    return min((1 - MARGIN - RENEW) * ttl_s, DECISION_S_MAX)
