"""Tools that strategies share. They are pure, as the machines that use them are."""

from mpreg_toolbox.compaction import (
    COMPACTION_KEY,
    ENGINE_BYTES_MAX,
    ENGINE_KEYS_MAX,
    begun_at,
    encode_horizon,
    is_compaction_due,
    next_horizon,
    overtaken_at,
    read_horizon,
)
from mpreg_toolbox.detecting import PauseGuard
from mpreg_toolbox.ending import Ending, begun_ms, committed, ending, next_number, proposal_of, read_ending
from mpreg_toolbox.routing import (
    RTT_NS_PER_KM,
    Announcements,
    Destinations,
    Ways,
    distance_km,
    reason_of,
    round_trip_ns,
    standing,
)
from mpreg_toolbox.timers import Timers

__version__ = "0.1.0"

__all__ = [
    "COMPACTION_KEY",
    "ENGINE_BYTES_MAX",
    "ENGINE_KEYS_MAX",
    "RTT_NS_PER_KM",
    "Announcements",
    "Destinations",
    "Ending",
    "PauseGuard",
    "Timers",
    "Ways",
    "begun_at",
    "begun_ms",
    "committed",
    "distance_km",
    "encode_horizon",
    "ending",
    "is_compaction_due",
    "next_horizon",
    "next_number",
    "overtaken_at",
    "proposal_of",
    "read_ending",
    "read_horizon",
    "reason_of",
    "round_trip_ns",
    "standing",
]
