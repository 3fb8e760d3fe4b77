"""The link on which the kit measures a strategy."""

from mpreg_testkit.conformance.report import Figure

BYTES_PER_S = 625_000
ROUND_TRIP_S = 0.15
PAYLOAD_BYTES = 4_000_000

LINK_S = PAYLOAD_BYTES / BYTES_PER_S
"""The link's time for the payload."""

GIVE_UP_S = 6 * LINK_S

SETTING = f"{PAYLOAD_BYTES / 1e6:g} MB at {BYTES_PER_S * 8 / 1e6:g} Mbit/s and {ROUND_TRIP_S * 1000:g} ms round trip"


def transfer_figures(name: str, took_s: float | None, sent_bytes: int) -> list[Figure]:
    """Return the time and the traffic of a transfer, with their goals."""
    return [
        Figure(f"time of {name}", took_s, "s", 2 * LINK_S),
        Figure(f"traffic of {name}", sent_bytes / 1e6, "MB", 1.5 * PAYLOAD_BYTES / 1e6),
    ]
