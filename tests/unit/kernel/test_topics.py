"""What core's own items look like: a gossip strategy sends what is urgent first, and keeps only what is state."""

import pytest
from msgspec import msgpack
from msgspec.structs import replace

from mpreg_core.api.clusters import Cluster
from mpreg_core.contracts.gossip import BULK, NORMAL, URGENT
from mpreg_core.contracts.members import Address, Member
from mpreg_node.builtin.operations.plugin import mpreg_features
from mpreg_node.crdt.keys import full_key
from mpreg_node.features.messages.records import (
    INTEREST,
    InterestRecord,
    MessageRecord,
    message_item,
)
from mpreg_node.features.operations.spread import ProbeRecord, probe_item
from mpreg_node.features.registry.registry import ServiceRecord, read_service_record, service_item
from mpreg_node.features.shared.notices import notice_item
from mpreg_node.features.state.replication import state_item
from mpreg_node.features.topology.hierarchy import hub_item
from mpreg_node.kernel.pool_stack import member_item
from mpreg_node.wire.hub_summary import HubSummary

PLACE = Address("h", 1, 2, 3, 4)
MEMBER = Member(id="n", incarnation=1, status="alive", tier="cluster", region="us", address=PLACE, started_ms=0)
HUB = HubSummary(hub="n", tier="local", region="us", address=PLACE, incarnation=1, sequence=1)
ITEMS = {
    "m/n": (member_item(MEMBER, "n", 5), URGENT, True),
    "h/n": (hub_item(HUB, "n", 5), NORMAL, True),
    "c/n": (service_item(ServiceRecord("n", 1, 1, None), 5), NORMAL, True),
    "s/p/local:hub/k": (state_item(full_key("pool", "local:hub", "k"), b"1", "n", 5), NORMAL, True),
    "i/n": (notice_item(INTEREST, InterestRecord("n", 1, 1), 5), NORMAL, True),
    "e/x": (message_item(MessageRecord("x", "t", b"1", "n"), 5), BULK, False),
    "t/x": (probe_item(ProbeRecord("x", "n"), 5), BULK, False),
}


@pytest.mark.parametrize("key", ITEMS)
def test_an_item_says_whose_it_is_how_urgent_and_whether_it_is_kept(key, federation):
    topic = federation(features=mpreg_features()).add("n", "global", "us", None).core.topics.topic
    item, priority, kept = ITEMS[key]
    assert (item.key, item.origin, item.born_ms, item.priority, item.kept) == (key, "n", 5, priority, kept)
    assert topic(item) is not None
    assert topic(replace(item, kept=not kept)) is None, "a member that keeps messages would fill the others' memory"
    assert topic(replace(item, key="?/n")) is None


@pytest.mark.parametrize(
    ("cluster", "is_read"),
    [
        (None, True),
        (Cluster(id="n", node="n", services=("s",)), True),
        (Cluster(id="m", node="n", services=("s",)), False),
        (Cluster(id="m", node="m", services=("s",)), False),
        (Cluster(id="n", node="n", services=("s",), load=float("nan")), False),
    ],
)
def test_a_member_tells_only_of_the_cluster_that_it_is(cluster, is_read):
    payload = msgpack.encode(ServiceRecord("n", 1, 1, cluster))
    if is_read:
        assert read_service_record(payload).instance == cluster
    else:
        with pytest.raises(ValueError, match=r"another node's instance|load"):
            read_service_record(payload)
