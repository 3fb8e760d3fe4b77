"""How long a paced transfer waits for a peer that does not respond."""

from mpreg_core.units import NS_PER_S

PROBE_NS = NS_PER_S
"""After this silence, a small message behind the data finds out whether that was lost."""

SILENCE_NS = 3 * NS_PER_S
BYTES_PER_S_MIN = 16_000
"""The least share of a link that a transfer expects: an eighth of 1 Mbit/s."""


def silence_ns_max(size: int) -> int:
    """Return the time after which a peer is given up, if `size` bytes must cross the link before its next response."""
    return SILENCE_NS + size * NS_PER_S // BYTES_PER_S_MIN
