"""The parameter `filter`, and its regular expressions."""

import random
import re
from contextlib import suppress

import pytest
from seeds import seeds

from mpreg_consul.filters import parse_filter
from mpreg_consul.patterns import Pattern
from mpreg_consul.shapes import HEALTH
from mpreg_core import InvalidInputError

ENTRY = {
    "Node": {"Node": "n1", "Meta": {"rack-id": "r2"}},
    "Service": {"ID": "a" * 5000 + "!", "Port": 80, "Tags": ["v1.2", "a b"], "Meta": {"env": "prod"}},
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
    "Service.ID not matches `^(a+)+$` and Service.ID not matches `(a|aa)*b`",
]


@pytest.mark.parametrize("text", TRUE)
def test_operators(text):
    assert (parse_filter(text, HEALTH)(ENTRY), parse_filter(f"not ({text})", HEALTH)(ENTRY)) == (True, False)


REFUSED = [
    (r"Node.Node matches `\p{Lz}`", 19, "known escapes"),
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
    (r"Node.Node matches `(a)\1`", 19, "known escapes"),
    ("Node.Node matches `(?=a)`", 19, "regular expression"),
    (f"Node.Node matches `{'(' * 2000}`", 19, "32 nested groups"),
    ("Node.Node matches `((a{999}){999}){999}`", 19, "simpler filter"),
    ("Node.Node matches `(((){999}){999}){999}`", 19, "simpler filter"),
    ("Service.ID matches `(a?){999}a{999}b`", 20, "simpler filter"),
]


@pytest.mark.slow_except_first
@pytest.mark.parametrize(("text", "position", "expected"), REFUSED, ids=lambda it: str(it)[:30])
def test_a_refusal_has_its_position(text, position, expected):
    with pytest.raises(InvalidInputError, match=f"position {position}: expected .*{re.escape(expected)}"):
        parse_filter(text, HEALTH)(ENTRY)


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


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(2, 100))
def test_patterns_agree_with_those_of_python(seed):
    def part(depth):
        if rng.random() < 0.2:
            return rng.choice(("^", "$", r"\b", r"\B", "|"))
        atom = rng.choice(("a", "b", ".", "[^a]", "[a-b-]", "[]1]", r"\d", r"\W", r"[\s\d]", r"\."))
        if depth and rng.random() < 0.3:
            atom = rng.choice(("(", "(?:", "(?i:", "(?s:", "(?m:")) + pattern(depth - 1) + ")"
        return atom + rng.choice(("", "", "", "*", "+", "?", "+?", "{2}", "{0,2}", "{2,}", "{0}"))

    def pattern(depth):
        return "".join(part(depth) for _ in range(rng.randint(1, 3)))

    rng = random.Random(seed)
    for _ in range(300):
        source = pattern(2)
        ours = Pattern(source, lambda _: None)
        for _ in range(10):  # Python's `$` also matches before a final newline
            text = "".join(rng.choices("aabA1 .-\n", k=rng.randrange(6))) + rng.choice("ab ")
            assert ours.search(text) == bool(re.search(source, text)), (source, text)
