"""The parameter `filter`, and its regular expressions."""

import random
import re
from contextlib import suppress

import pytest
from seeds import seeds

from mpreg_consul.filters import parse_filter
from mpreg_consul.shapes import HEALTH
from mpreg_core import InvalidInputError

ENTRY = {
    "Node": {"Node": "n1", "Meta": {"rack-id": "r2"}},
    "Service": {"ID": "a" * 10_000 + "!", "Port": 80, "Tags": ["v1.2", "a b"], "Meta": {"env": "prod"}},
    "Checks": [{"Status": "passing", "ServiceTags": []}, {"Status": "warning", "ServiceTags": ["x"]}],
}
TRUE = [
    r'Node.Node == "\x6e\061" and Node.Node == "\U0000006e1" and Node.Node matches "^\303\251?n\\d\v?$"',
    r"Node.Node matches `^\P{^Ll}\p{^L}` and Service.Proxy.Expose.Checks == false",
    'Service.Port==80 and Service.Port != "81"',
    "v1.2 in Service.Tags and Service.Tags contains `a b` and a not in Service.Tags",
    'env in Service.Meta and ro in Service.Meta.env and Node.Meta[ "rack-id" ] == "\\u00722"',
    "Service.Tags is not empty and Service.TaggedAddresses is empty and Service.Meta not contains prod",
    'Service.Meta.none != "" and Service.Meta.none not matches `.*` and Service.TaggedAddresses.wan.Port != 0',
    "Checks.Status == passing and Checks.Status != passing and x in Checks.ServiceTags",
    "Service.Port == 1 and Service.Port == 2 or Service.Port == 80",
    "not Service.Port == 80 or not not Node.Node == n1",
    'Service.Kind == "" and Service.Connect.Native == false and Service.Proxy.Upstreams is empty',
    r"Node.Node matches `^\pL[[:digit:]]\z` and Node.Node matches `(?i)\x4e(?P<n>1)`",
    r"Node.Node matches `^\p{Latin}\Q1\E` and Node.Node matches `\156`",
    "Service.ID not matches `^(a+)+$` and Service.ID not matches `(a|aa)*b`",
]


@pytest.mark.parametrize("text", TRUE)
def test_operators(text):
    assert (parse_filter(text, HEALTH)(ENTRY), parse_filter(f"not ({text})", HEALTH)(ENTRY)) == (True, False)


REFUSED = [
    (r"Node.Node matches `\p{Lz}`", 19, "invalid character class"),
    (r'Node.Node == "\ud800"', 14, "valid escapes"),
    ("Service.Port ==", 16, "a selector, a number"),
    ("Service.Port = 1", 14, "'=='"),
    ("Service.Port == x", 17, "an integer"),
    ("Service.Tags == x", 14, "an operator for the type"),
    ("Service.Port.Low == 1", 13, "an operator"),
    ("Service.Prot == 1", 8, "one of the fields"),
    ('Node.Node == "a', 14, "quoted string"),
    ('Node.Node == "\\d"', 14, "backticks"),
    ("(Node.Node == a", 16, "')'"),
    ("Node.Node == a b", 16, "'and', 'or'"),
    ("(" * 4000, 34, "32 nested"),
    ("a" * 100_000, 4097, "4096 characters"),
    (r"Node.Node matches `(a)\1`", 19, "invalid escape sequence"),
    ("Node.Node matches `(?=a)`", 19, "regular expression"),
    (f"Node.Node matches `{'(' * 2000}`", 19, "missing )"),
    ("Node.Node matches `((a{999}){999}){999}`", 19, "invalid repetition size"),
    ("Node.Node matches `(((){999}){999}){999}`", 19, "invalid repetition size"),
    (r"Node.Node matches `\pL{999}`", 19, "pattern too large"),
    (f"Node.Node matches `{'a{0,1000}' * 8}`", 19, "pattern too large"),
    ("Service.ID matches `(a?){999}.{700}b`", 20, "simpler filter"),
]


@pytest.mark.slow_except_first
@pytest.mark.parametrize(("text", "position", "expected"), REFUSED, ids=lambda it: str(it)[:30])
def test_a_refusal_has_its_position(text, position, expected):
    with pytest.raises(InvalidInputError, match=f"position {position}: expected .*{re.escape(expected)}"):
        parse_filter(text, HEALTH)(ENTRY)


def test_a_large_pattern_that_is_quick_is_not_charged_for_its_worst_case():
    test = parse_filter("Node.Node matches `^.{1,512}$`", HEALTH)
    assert all(test(ENTRY | {"Node": {"Node": f"{number:400}"}}) for number in range(300))


def test_the_deepest_filter_fits_the_stack():
    assert parse_filter(f"{'not (' * 32}Node.Node matches `{'(' * 32}n{')*' * 32}`{')' * 32}", HEALTH)(ENTRY)


@pytest.mark.slow_except_first
@pytest.mark.parametrize("seed", seeds(2, 100))
def test_a_damaged_filter_is_evaluated_or_refused(seed):
    rng = random.Random(seed)
    for _ in range(1000):
        text = list(rng.choice(TRUE[:-1]))
        text[rng.randrange(len(text))] = rng.choice(["", *'()[]{}"`\\.*-1 é\0'])
        with suppress(InvalidInputError):
            assert parse_filter("".join(text), HEALTH)(ENTRY) in (True, False)


def test_a_usual_pattern_may_read_the_ids_of_ten_thousand_instances():
    test = parse_filter("Service.ID matches `^[a-z]{1,63}-[0-9]+7$`", HEALTH)
    assert sum(test({"Service": {"ID": f"checkout-{number:05}"}}) for number in range(10_000)) == 1000


def test_an_invalid_pattern_is_not_printed(capfd):
    with pytest.raises(InvalidInputError):
        parse_filter("Node.Node matches `(`", HEALTH)
    assert capfd.readouterr().err == ""
