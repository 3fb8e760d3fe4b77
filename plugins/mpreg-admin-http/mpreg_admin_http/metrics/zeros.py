"""Counters that begin with 0. Prometheus' `increase` overlooks the first event if a counter first appears with 1.

`mpreg_frames_dropped_total` is not here: its reasons are the transport's.
"""

from collections.abc import Iterable, Iterator
from typing import get_args, get_type_hints

from mpreg_core import PLANE_OF, PLANES, MemberChanged, PoolStatus
from mpreg_node import CounterKey

PLAIN = (
    "membership_failures_total", "mpreg_client_strangers_total", "mpreg_clients_forbidden_total",
    "mpreg_core_errors_total", "mpreg_events_cut_off_total", "mpreg_messages_expired_total", "mpreg_replies_lost_total",
    "mpreg_replies_unexpected_total", "mpreg_requests_hedged_total", "mpreg_service_records_cut_total",
    "mpreg_shortcuts_lost_total", "mpreg_state_dormant_dropped_total", "mpreg_gateway_reports_lost_total",
)  # fmt: skip

LABELLED = {
    ("mpreg_breaker_ejections_total", "reason"): ("errors", "rejections", "slow", "timeouts", "unreachable"),
    ("mpreg_request_retries_total", "outcome"): ("over_budget", "sent"),
    ("mpreg_clients_refused_total", "code"): (
        "federation", "forbidden", "invalid", "overloaded", "unauthenticated", "unavailable", "wire",
    ),
    ("mpreg_cluster_checks_total", "outcome"): ("failed", "passed"),
    ("mpreg_jobs_total", "step"): ("put", "given", "done", "dead", "duplicate"),
    ("mpreg_joins_refused_total", "code"): (
        "draining", "federation", "full", "id_in_use", "region", "tier", "wire",
    ),
    ("mpreg_limit_exceeded_total", "limit"): (
        "CLOCK_AHEAD_MS_MAX", "EVENTS_PER_STEP_MAX", "EVENT_QUEUE_MAX", "FRAME_BYTES_MAX", "ITEM_BYTES_MAX",
        "OUTBOX_BYTES_MAX", "OUTBOX_PEERS_MAX", "QUESTIONS_MAX", "STATE_BYTES_MAX", "STATE_KEYS_MAX",
        "UNHEARD_BYTES_MAX", "UNHEARD_HUBS_BYTES_MAX", "UNREAD_S_MAX", "WIRING_ROUNDS_MAX", "OUTBOX_PARTS_BYTES_MAX",
        "CUSTODY_BYTES_MAX", "CUSTODY_MESSAGES_MAX", "RECENT_BYTES_MAX", "RECENT_MESSAGES_MAX",
        "SUBSCRIPTIONS_MAX", "UNCLAIMED_S_MAX", "LOST_INSTANCES_MAX", "BREAKDOWN_BYTES_MAX", "MEMBERS_PER_POOL_MAX",
    ),
    ("mpreg_requests_total", "outcome"): (
        "ok", "cancelled", "budget_spent", "conflict", "exists", "federation", "forbidden", "handler_failed", "invalid",
        "no_quorum", "no_receivers", "no_route", "not_found", "overloaded", "payload_too_large", "proposal_failed",
        "request_failed", "timeout", "unauthenticated", "unavailable", "wire",
    ),
    ("mpreg_state_refused_total", "code"): (
        "bad_decree", "bad_snapshot", "conflict", "invalid", "old_decision", "payload_too_large", "protocol",
        "unavailable",
    ),
}  # fmt: skip
"""Name and label -> the label's values."""

OF_HTTP: dict[CounterKey, int] = {
    ("mpreg_http_connections_dropped_total", ()): 0,
    **{("mpreg_http_answers_total", (("status", each),)): 0 for each in ("200", "401", "403", "421", "500", "503")},
}
"""Counters of the HTTP servers, which the node does not have."""

OF_POOLS = (
    "mpreg_items_rejected_total",
    "mpreg_leader_changes_total",
    "mpreg_questions_dropped_total",
    "mpreg_router_repeats_total",
    "mpreg_table_snapshots_total",
)
DOORS = ("client", "consul", "gateway", "http")
UNSENT = ("outbox_full", "outbox_parts", "outbox_peers", "unreachable")
ALERTED = ("certificate", "forged", "impostor", "unsealed")
"""Reasons of inbound drops that have an alert. `increase` misses the first count of a series that begins with it."""
ENDS = ("committed", "rejected", "timeout")


def zeros(pools: Iterable[PoolStatus], plugins: Iterable[str]) -> dict[CounterKey, float]:
    """Return 0 for each counter with known labels. `plugins` run outside of pools: balancers and merge policies."""
    return dict.fromkeys(_keys(pools, plugins), 0.0)


def _keys(pools: Iterable[PoolStatus], plugins: Iterable[str]) -> Iterator[CounterKey]:
    for name in PLAIN:
        yield name, ()
    for (name, label), values in LABELLED.items():
        for value in values:
            yield name, ((label, value),)
    for door in DOORS:
        for enforced in ("false", "true"):
            yield "mpreg_access_refused_total", (("door", door), ("enforced", enforced))
    for plane in PLANES:
        for reason in ALERTED:
            yield "mpreg_frames_dropped_total", (("plane", plane), ("reason", reason))
        for reason in UNSENT:
            yield "mpreg_frames_out_dropped_total", (("plane", plane), ("reason", reason))
    for plugin in plugins:
        yield "mpreg_plugin_errors_total", (("plugin", plugin), ("pool", ""))
    for status in pools:
        pool = ("pool", status.id)
        for name in OF_POOLS:
            yield name, (pool,)
        for change in get_args(get_type_hints(MemberChanged)["change"]):
            yield "mpreg_member_changes_total", (("change", change), pool)
        for end in ENDS:
            yield "mpreg_proposals_total", (("outcome", end), pool)
        for family, strategy in status.strategies.items():
            if family in PLANE_OF:  # the transport counts for itself
                yield "mpreg_plugin_errors_total", (("plugin", strategy), pool)
                yield "mpreg_sends_skipped_total", (("plane", PLANE_OF[family]), pool)
