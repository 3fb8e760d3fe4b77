"""What rows become for a node of an older release, and what its summaries become."""

from math import inf, nan

import msgspec
import pytest

from mpreg_core import limits
from mpreg_core.contracts.members import Address
from mpreg_node.compat.service_summaries import SUMMARY_BYTES_MAX, rows_of, summary_of
from mpreg_node.wire.directory_rows import Holder, InstanceGroup, decode_groups, down, encode
from mpreg_node.wire.hub_summary import HubSummary, ServiceLine, ServiceSummary

pytestmark = pytest.mark.slow

DECODER = msgspec.msgpack.Decoder(ServiceSummary)
EU, US = InstanceGroup("eu", 2, 6.0, 6.0, "eu-1", "h1"), InstanceGroup("us", 1, 3.0, 3.0, "us-1", "h2")


def summary(rows, **more):
    made = summary_of({key: encode(row) for key, row in rows.items()}, **{"hub": "r", "region": "eu", **more})
    assert DECODER.decode(msgspec.msgpack.encode(made)) == made
    return made


def hub(services):
    return HubSummary(
        hub="r", tier="regional", region="eu", address=Address("r"), incarnation=1, sequence=1, ids=("n",),
        services=services,
    )  # fmt: skip


def test_a_line_adds_up_the_groups_and_names_the_regions_that_take_requests():
    sick = down(InstanceGroup("ap", sample="ap-1"), "refused", unhealthy=4)
    line = summary({"sweb": (sick, EU, US)}).services["web"]
    assert (line.clusters, line.healthy, line.best, line.hub, line.status) == (7, 3, "eu-1", "h1", "healthy")
    assert (line.regions, [best.cluster for best in line.elsewhere]) == (("eu", "us"), ["us-1"])
    assert summary({"sweb": (EU,)}).services["web"].regions == ()
    assert summary({"sweb": (sick,)}).services["web"].status == "unhealthy"
    assert summary({"sweb": (down(EU, "gone", lost=2),)}).services == {}


def test_a_summary_gives_back_the_rows_that_it_was_made_of():
    ids = {"ishop": Holder("r", "application"), "in": Holder("r", "node")}
    rows = rows_of(hub(summary({"sweb": (EU, US), "#": 3, "iclient-1": Holder("r", "client"), **ids})))
    assert decode_groups(rows.pop("sweb")) == (EU, US)
    assert rows == {key: encode(row) for key, row in {**ids, "#": 3}.items()}


def test_a_summary_with_a_name_that_no_row_can_hold_loses_that_line_alone():
    lines = {"web": LINE, "bad": msgspec.structs.replace(LINE, best="x" * 300)}
    assert list(rows_of(hub(ServiceSummary(hub="r", region="eu", clusters=0, services=lines)))) == ["sweb"]


def test_a_service_that_has_lost_its_line_is_still_asked_for_at_the_right_hub(monkeypatch):
    monkeypatch.setattr(limits, "SUMMARY_SERVICES_MAX", 2)
    one = summary({f"ss{number}": (EU,) for number in range(4)})
    assert (one.cut, set(one.services)) == (True, {"s0", "s1"})
    for told in (one, summary({}, names=[one.names])):
        assert all(told.may_have(f"s{number}") for number in range(4))
        assert not any(told.may_have(f"stranger-{number}") for number in range(20))


def test_the_longest_names_still_fit_in_one_item():
    group = InstanceGroup("r" * 63, sample="c" * 63, hub="h" * 63)
    rows = {f"s{number:063}": (group,) for number in range(2_500)}
    one = summary(rows | {f"i{number:063}": Holder("r", "node") for number in range(2_500)}, hub="h" * 63)
    assert SUMMARY_BYTES_MAX * 0.6 < len(msgspec.msgpack.encode(one)) <= SUMMARY_BYTES_MAX
    assert one.cut


LINE = ServiceLine(1, 1, 1.0, 0.5, "c1", "h1", "healthy", 0.5)


def _with(**fields: object) -> bytes:
    line = msgspec.structs.replace(LINE, **fields)
    return msgspec.msgpack.encode(ServiceSummary(hub="h1", region="eu", clusters=1, services={"web": line}))


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"\xc1",
        _with(load=nan),
        _with(best_load=inf),
        _with(capacity=-1.0),
        _with(clusters=-1),
        _with(status="fine"),
        _with(place=[1, 2]),
        _with(place={"latitude": 91, "longitude": 0}),
        msgspec.msgpack.encode(
            ServiceSummary(hub="h1", region="eu", clusters=1, services={}, ids=tuple(map(str, range(2_001))))
        ),
        msgspec.msgpack.encode(
            ServiceSummary(hub="h1", region="eu", clusters=1, services={str(n): LINE for n in range(4_097)})
        ),
    ],
)
def test_bytes_that_no_honest_hub_sends_are_refused(data: bytes) -> None:
    with pytest.raises(msgspec.DecodeError):
        DECODER.decode(data)
