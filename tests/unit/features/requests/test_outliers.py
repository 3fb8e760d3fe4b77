"""Who fails several times in a row comes last for a time."""

from mpreg_core.toolbox import Outliers


def test_failures_in_a_row_eject_for_a_time_that_grows_up_to_its_bound() -> None:
    outliers = Outliers(2, 10, 25)
    assert [outliers.record(0, "a", False), "a" in outliers, outliers.next_deadline()] == [False, False, None]
    now_ns = 0
    for length in (10, 20, 25, 25):  # after the first time, a single failure is enough
        assert outliers.record(now_ns, "a", False)
        assert (outliers.ejected(), outliers.next_deadline()) == (("a",), now_ns + length)
        assert not outliers.record(now_ns + 1, "a", False), "one that is ejected is not ejected again"
        assert not outliers.expire(now_ns + length - 1)
        now_ns += length
        assert outliers.expire(now_ns)
        assert "a" not in outliers


def test_a_success_clears_and_who_is_gone_is_forgotten() -> None:
    outliers = Outliers(2, 10, 25)
    for peer in "ab":
        assert [outliers.record(0, peer, ok) for ok in (False, True, False, False)] == [False, False, False, True]
    assert outliers.record(1, "a", True)
    assert outliers.ejected() == ("b",)
    outliers.keep({"a"})
    assert outliers.ejected() == ()
