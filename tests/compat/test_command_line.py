"""Every command, flag, configuration key and strategy option of a release is still there, with the same default."""

import pytest
from releases import HEAD

pytestmark = [pytest.mark.compat, pytest.mark.timeout(300)]


@pytest.fixture(scope="module")
def new(probe):
    return probe(HEAD, "command_line")


@pytest.fixture(scope="module")
def old(probe, release):
    return probe(release, "command_line")


def flag_breaks(old, new, announced):
    for flag, before in old.items():
        now = new.get(flag)
        if now is None:
            yield f"{flag} is gone"
            continue
        if now["choices"] and (lost := set(before["choices"]) - set(now["choices"])):
            yield f"{flag} lost {sorted(lost)}"
        if before["variable"] not in (None, now["variable"]):
            yield f"{flag} no longer reads {before['variable']}"
        if before["default"] not in (None, now["default"]) and flag not in announced:
            yield f"default of {flag} was {before['default']}, is {now['default']}"
    for flag, now in new.items():
        if now["required"] and not old.get(flag, {}).get("required"):
            yield f"needs {flag}"


def command_breaks(old, new, announced):
    for command, before in old.items():
        now = new.get(command)
        if now is None:
            yield f"{command}: is gone"
            continue
        if now["arguments"] > before["arguments"]:
            yield f"{command}: needs more arguments"
        yield from (f"{command}: {why}" for why in flag_breaks(before["flags"], now["flags"], announced))


def key_breaks(old, new, announced):
    for key, before in old.items():
        now = new.get(key)
        if now is None:
            if key not in announced:
                yield f"{key}: is gone"
            continue
        if before["default"] not in ("...", now["default"]) and key.rpartition(".")[2] not in announced:
            yield f"{key}: default was {before['default']}, is {now['default']}"
        if now["values"] and (lost := set(before["values"]) - set(now["values"])):
            yield f"{key}: lost {sorted(lost)}"


def test_commands_and_flags_hold(old, new, announced):
    assert "--scope" in old["commands"]["mpreg state put"]["flags"], "the probe has not understood the help"
    found = list(command_breaks(old["commands"], new["commands"], announced))
    assert not found, "\n".join(found)


def test_configuration_keys_and_strategy_options_hold(old, new, announced):
    assert {"node.id", "[swim].probe_interval"} <= old["keys"].keys(), "the probe has not understood the schemas"
    found = list(key_breaks(old["keys"], new["keys"], announced))
    assert not found, "\n".join(found)
