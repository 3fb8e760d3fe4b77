"""The retry decision of hubs, clients and gateways."""

from itertools import product

import pytest

from mpreg_client.wire.retries import Failure, Retry, decide_retry

FACTS = Failure.__struct_fields__[1:]

TABLE = [
    # The route failed.
    ("no_route", "is_of_route", Retry.REROUTE),
    ("no_route", "is_of_route delivered", Retry.GIVE_UP),
    ("no_route", "is_of_route is_in_doubt", Retry.GIVE_UP),
    ("no_route", "is_of_route delivered idempotent", Retry.REROUTE),
    ("no_route", "is_of_route delivered idempotent was_retried", Retry.REROUTE),
    ("no_route", "is_of_route is_last", Retry.GIVE_UP),
    ("no_route", "is_of_route idempotent is_hedged", Retry.GIVE_UP),
    # The first spill is free.
    ("overloaded", "is_of_route is_balanced", Retry.REROUTE),
    ("overloaded", "is_of_route is_balanced has_spilled", Retry.SPILL),
    ("overloaded", "is_of_route has_spilled", Retry.REROUTE),
    ("unavailable", "is_of_route is_balanced has_spilled", Retry.REROUTE),
    # The instance failed.
    ("handler_failed", "delivered idempotent has_others", Retry.OTHER_INSTANCE),
    ("no_route", "delivered idempotent has_others", Retry.OTHER_INSTANCE),
    ("handler_failed", "delivered has_others", Retry.NEVER),
    ("handler_failed", "delivered idempotent", Retry.NEVER),
    ("handler_failed", "delivered idempotent is_hedged", Retry.NEVER),
    ("handler_failed", "delivered idempotent has_others was_retried", Retry.NEVER),
    ("handler_failed", "delivered idempotent has_others is_last", Retry.NEVER),
    ("conflict", "delivered idempotent has_others", Retry.NEVER),
    # The instance declined.
    ("not_found", "is_balanced", Retry.REROUTE),
    ("not_found", "", Retry.NEVER),
    ("not_found", "is_balanced delivered idempotent has_others", Retry.NEVER),
    ("invalid", "is_balanced", Retry.NEVER),
    ("invalid", "idempotent is_hedged", Retry.GIVE_UP),
    # A shortcut falls back to the tree.
    ("forbidden", "is_shortcut", Retry.REROUTE),
    ("forbidden", "is_shortcut is_last", Retry.GIVE_UP),
    ("invalid", "is_shortcut", Retry.NEVER),
    ("unavailable", "is_shortcut is_of_route delivered", Retry.GIVE_UP),
    ("unavailable", "is_shortcut is_of_route delivered idempotent", Retry.REROUTE),
    ("handler_failed", "is_shortcut delivered idempotent tree_has_others", Retry.REROUTE),
    ("handler_failed", "is_shortcut delivered idempotent tree_has_others was_retried", Retry.NEVER),
    ("handler_failed", "is_shortcut delivered idempotent", Retry.NEVER),
    ("handler_failed", "is_shortcut delivered tree_has_others", Retry.NEVER),
]


@pytest.mark.parametrize(("code", "facts", "expected"), TABLE)
def test_the_decision(code, facts, expected):
    fields = dict.fromkeys(FACTS, False) | dict.fromkeys(facts.split(), True)
    assert decide_retry(Failure(code=code, **fields)) is expected


@pytest.mark.slow
@pytest.mark.parametrize("code", sorted({code for code, _, _ in TABLE}))
def test_no_combination_repeats_a_request_that_is_unsafe_or_late(code):
    for values in product((False, True), repeat=len(FACTS)):
        it = Failure(code=code, **dict(zip(FACTS, values, strict=True)))
        if it.is_last or (not it.idempotent and (it.delivered or it.is_in_doubt)):
            assert decide_retry(it) in (Retry.NEVER, Retry.GIVE_UP), it
        if it.is_of_route:
            assert decide_retry(it) in (Retry.GIVE_UP, Retry.REROUTE, Retry.SPILL), it
