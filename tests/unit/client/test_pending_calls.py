"""A call that a hub of an older release would change is not sent to it."""

from unittest.mock import Mock

import pytest

from mpreg_client.connection.pending_calls import PendingCalls
from mpreg_client.wire.frames import ClientRequest, Offer
from mpreg_client.wire.selectors import selector_of
from mpreg_core.api.headers import encode_headers

pytestmark = pytest.mark.anyio


@pytest.mark.parametrize(
    ("message", "feature"),
    [
        (ClientRequest(1, "pay", b"1", 1_000, headers=encode_headers({"tenant": "a"})), "headers"),
        (ClientRequest(1, "pay", b"1", 1_000, selector=selector_of({"version": "2"}, None, None)), "tags"),
        (Offer(1, "pay", tags=(("version", "2"),)), "tags"),
        (ClientRequest(1, "pay", b"1", 1_000, headers=encode_headers({"baggage": "a=1"})), ""),
        (Offer(1, "pay"), ""),
    ],
)
async def test_a_call_fails_unsent_if_an_older_hub_would_drop_a_part_of_it(message, feature):
    link = Mock(has_metadata=False, hub="old", hub_time_ns=lambda *_: 0)
    call = PendingCalls().enter(1, message, 1, again=False)
    call.send(link)
    assert (link.put.called, call.is_over) == (not feature, bool(feature))
    assert not feature or feature in call.answer.message
