"""The numbers of channels: every node computes the same ones."""

from mpreg_core.ids import FAMILIES
from mpreg_node.wire.channels import CONTROL_CHANNEL, REQUEST_CHANNEL, channel_id


def test_channels_are_the_same_in_every_process_and_apart_from_each_other():
    assert channel_id("mpreg", "global", "gossip", "epidemic") == 4_127_771_321
    places = [(name, pool) for name in ("mpreg", "other") for pool in ("global", "regional:eu", "local:l1")]
    channels = {channel_id(*place, family, "p") for place in places for family in FAMILIES}
    assert len(channels) == 30
    assert not channels & {CONTROL_CHANNEL, REQUEST_CHANNEL}
