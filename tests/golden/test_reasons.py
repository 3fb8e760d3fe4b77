"""Nodes and clients of all releases recognise these messages by their text."""

from mpreg_client.wire.reasons import Reason, reason_of

RELEASED = {
    "the node is draining": Reason.DRAINING,
    "the program that ran the handler ended or lost its connection": Reason.INSTANCE_LOST,
    "the client's connection to its hub broke before the answer came": Reason.HUB_LOST,
    "a send buffer on the return path was full, so the reply was dropped": Reason.REPLY_DROPPED,
    "the instance for this request is at the node that sent it": Reason.RETURNED,
}


def test_each_reason_has_the_message_of_the_releases():
    assert {message: reason_of(message) for message in RELEASED} == RELEASED
    assert set(RELEASED.values()) == set(Reason)


def test_a_message_that_only_quotes_a_reason_has_none():
    assert reason_of("the handler raised: the node is draining") is None
