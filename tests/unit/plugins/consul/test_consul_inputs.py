"""Spellings in a registration that Go accepts."""

import json

import pytest

from mpreg_consul.checks import health_check
from mpreg_consul.inputs import CheckDefinition, ServiceDefinition, decode
from mpreg_core import InvalidInputError


def check(**fields):
    return health_check(decode(json.dumps(fields).encode(), CheckDefinition), "c")


@pytest.mark.slow
@pytest.mark.parametrize(
    "ttl", [".5h", "30.m", "+30m", "1800000000\u03bcs", "1800000000000ns", "30.000000000000004m", 18e11, 18 * 10**11]
)
def test_a_duration_has_any_form_of_go(ttl):
    assert check(TTL=ttl).ttl == pytest.approx(1800)


@pytest.mark.parametrize("ttl", [".s", "+", "-1s", "5", "1d", -1.0, 1e300, True])
def test_other_durations_are_refused(ttl):
    with pytest.raises(InvalidInputError):
        check(TTL=ttl)


def test_null_in_a_list_or_a_map_is_empty():
    service = decode(b'{"Name": "a", "Tags": [null], "Meta": {"zone": null}}', ServiceDefinition)
    assert (service.tags, service.meta) == ([""], {"zone": ""})
    assert check(HTTP="http://a", Interval="1s", Header={"a": None}).headers == ()
    with pytest.raises(InvalidInputError):
        decode(b'{"Name": "a", "Checks": [null]}', ServiceDefinition)


def test_a_scheme_has_any_case():
    assert check(HTTP="HTTPS://a/Health", Interval="1s").address == "https://a/Health"
