"""What a caller learns of a request that failed: the same error, whoever tells of it."""

import pytest

from mpreg_client.wire.frames import Answer, Done
from mpreg_client.wire.outcomes import ERRORS, FULL, HUB_LOST, NOT_SENT, error_at, error_in
from mpreg_core.errors import NoRouteError, OverloadedError, RequestError
from mpreg_node.features.requests.lifecycle.frames import ReplyFrame


def reply(code, **fields):
    return ReplyFrame(id="r", code=code, payload=b"", where="l9", path=("c1", "l9"), **fields)


@pytest.mark.parametrize(
    ("told", "kind", "definite", "retry_after_s", "text"),
    [
        (reply("no_route", message="no live way"), NoRouteError, True, 0, "l9: no live way"),
        (reply("no_route", delivered=True), NoRouteError, False, 0, "l9: no_route"),
        (reply("overloaded", message="full", retry_after_ms=1_500), OverloadedError, True, 1.5, "l9: full"),
        (reply("of_a_newer_version", message="m"), RequestError, True, 0, "l9: m"),
        (Done(1, "overloaded", "too many topics"), OverloadedError, True, 0, "hub: too many topics"),
    ],
)
def test_an_answer_tells_what_went_wrong_where_and_whether_anything_happened(told, kind, definite, retry_after_s, text):
    answers = [told] if isinstance(told, Done) else [told, told.answer(7)]
    for answer in answers:
        error = error_in(answer, "hub")
        assert (type(error), error.code, str(error)) == (kind, told.code, text)
        assert (error.definite, error.retry_after_s) == (definite, retry_after_s)


def test_a_client_is_told_all_that_its_hub_was_told():
    told = reply("", message="m", delivered=True, retry_after_ms=3, instance="shop")
    answer = told.answer(7)
    assert answer.number == 7
    common = set(Answer.__struct_fields__) & set(ReplyFrame.__struct_fields__)
    assert {name: getattr(answer, name) for name in common} == {name: getattr(told, name) for name in common}
    assert set(Answer.__struct_fields__) - common == {"number", "kind"}


@pytest.mark.parametrize(("ending", "definite"), [(NOT_SENT, True), (FULL, True), (HUB_LOST, False)])
def test_an_ending_says_its_row_or_what_is_known_beyond_it(ending, definite):
    error = error_at(ending, "a")
    assert (type(error), error.message, error.where) == (ERRORS[ending.code], ending.when, "a")
    assert error.definite is ending.definite is definite
    assert error_at(ending, "a", "more").message == "more"
