"""Deadlines between two clocks: delays count, and neither drift nor a jump makes a request expire early."""

import pytest

from mpreg_client.connection.clock_offset import ClockOffset


@pytest.mark.parametrize("rate", [0.9995, 1.0, 1.0005])
@pytest.mark.parametrize("ahead_s", [-9e5, 0, 4e7])
def test_a_deadline_is_never_early_and_at_most_20_ms_late(rate, ahead_s):
    offset = ClockOffset()
    for now_s in range(1_000_000, 1_003_600):
        hub_s = now_s * rate + ahead_s
        if now_s % 10 == 0:
            offset.on_round_trip(now_s - 0.002, hub_s - 0.001, now_s)
        offset.on_timestamp(hub_s - 3, now_s)  # it has waited in a buffer
        assert 0 <= offset.to_client(hub_s, now_s) - now_s < 0.02
        assert 0 <= offset.to_hub(now_s, now_s) - hub_s < 0.02


@pytest.mark.parametrize("jump_s", [-20, 20])
def test_one_round_trip_corrects_a_jump(jump_s):
    offset = ClockOffset()
    offset.on_round_trip(100, 500, 100.001)
    offset.on_round_trip(130, 530 + jump_s, 130.001)
    assert offset.to_client(531 + jump_s, 130.001) == pytest.approx(131, abs=0.002)
    assert offset.to_hub(131, 130.001) == pytest.approx(531 + jump_s, abs=0.002)
