"""Tools that strategies share. They are pure, as the machines that use them are."""

from mpreg_core.toolbox.compaction import (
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
from mpreg_core.toolbox.compression import compress, decompress
from mpreg_core.toolbox.founder import FounderChoice, are_founded_apart
from mpreg_core.toolbox.handover import Ending, begun_ms, committed, ending, next_number, proposal_of, read_ending
from mpreg_core.toolbox.item_fetcher import ItemFetcher
from mpreg_core.toolbox.item_offers import OFFER_ABOVE, OFFERED_MAX, Fetch, Fetched, ItemOffers, Offer
from mpreg_core.toolbox.outliers import Outliers
from mpreg_core.toolbox.pause_guard import PauseGuard
from mpreg_core.toolbox.placement import Placement
from mpreg_core.toolbox.position import first_position
from mpreg_core.toolbox.routing import (
    RTT_NS_PER_KM,
    Announcements,
    Destinations,
    Ways,
    distance_km,
    reason_of,
    round_trip_ns,
    standing,
)
from mpreg_core.toolbox.send_window import SendWindow
from mpreg_core.toolbox.silence import BYTES_PER_S_MIN
from mpreg_core.toolbox.timers import Timers

__all__ = [
    "BYTES_PER_S_MIN",
    "COMPACTION_KEY",
    "ENGINE_BYTES_MAX",
    "ENGINE_KEYS_MAX",
    "OFFERED_MAX",
    "OFFER_ABOVE",
    "RTT_NS_PER_KM",
    "Announcements",
    "Destinations",
    "Ending",
    "Fetch",
    "Fetched",
    "FounderChoice",
    "ItemFetcher",
    "ItemOffers",
    "Offer",
    "Outliers",
    "PauseGuard",
    "Placement",
    "SendWindow",
    "Timers",
    "Ways",
    "are_founded_apart",
    "begun_at",
    "begun_ms",
    "committed",
    "compress",
    "decompress",
    "distance_km",
    "encode_horizon",
    "ending",
    "first_position",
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
