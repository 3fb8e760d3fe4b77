"""OpenTelemetry's standard variables that a node interprets itself. The SDK reads the others.

The specification says to warn of a value that is not understood, and to ignore it. This module does not import
OpenTelemetry, so that a node with `OTEL_SDK_DISABLED` runs without it.
"""

import os
from collections.abc import Iterator
from importlib.metadata import entry_points

from mpreg_node.config.problems import Problem

_PARENT_BASED = "parentbased_"
_ROOT_SAMPLERS = ("always_on", "always_off", "traceidratio")
_SAMPLER, _RATIO = "OTEL_TRACES_SAMPLER", "OTEL_TRACES_SAMPLER_ARG"


def value_of(name: str) -> str:
    """Return a variable without the carriage return and the quotes of an environment file. Empty means unset."""
    return os.environ.get(name, "").strip().strip("\"'")


def is_disabled() -> bool:
    """True if the variables switch tracing off."""
    return _word("OTEL_SDK_DISABLED") == "true" or _word("OTEL_TRACES_EXPORTER") == "none"


def sampling(sample_ratio: float) -> tuple[float, bool] | None:
    """Return the ratio of sampled traces, and whether a parent's decision overrides it.

    Return None if the variables name a sampler of another package.
    """
    name = _word(_SAMPLER)
    root = name.removeprefix(_PARENT_BASED)
    if root not in _ROOT_SAMPLERS:
        return None if _is_installed_sampler() else (sample_ratio, True)
    ratio = {"always_on": 1.0, "always_off": 0.0}.get(root, _ratio())
    return 1.0 if ratio is None else ratio, root != name


def warnings() -> Iterator[Problem]:
    """Yield a warning for each variable that is ignored."""
    root = _word(_SAMPLER).removeprefix(_PARENT_BASED)
    if _word("OTEL_SDK_DISABLED") not in ("", "false"):
        yield _ignored("OTEL_SDK_DISABLED", "true or false", "tracing stays on")
    if _word(_SAMPLER) and root not in _ROOT_SAMPLERS and not _is_installed_sampler():
        yield _ignored(_SAMPLER, f"[{_PARENT_BASED}]{'|'.join(_ROOT_SAMPLERS)}", "sample_ratio applies")
    if root == "traceidratio" and value_of(_RATIO) and _ratio() is None:
        yield _ignored(_RATIO, "a number from 0 to 1", "the ratio is 1")
    if _word("OTEL_TRACES_EXPORTER") not in ("", "otlp"):
        yield _ignored("OTEL_TRACES_EXPORTER", "otlp or none", "spans are exported by OTLP only")
    protocol = next(filter(value_of, ("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "OTEL_EXPORTER_OTLP_PROTOCOL")), "")
    if protocol and _word(protocol) != "http/protobuf":
        yield _ignored(protocol, "http/protobuf", "the endpoint must be the collector's HTTP port, usually 4318")


def _word(name: str) -> str:
    return value_of(name).lower()


def _ratio() -> float | None:
    try:
        ratio = float(value_of(_RATIO))
    except ValueError:
        return None
    return ratio if 0 <= ratio <= 1 else None


def _is_installed_sampler() -> bool:
    name = os.environ.get(_SAMPLER)
    return bool(name and entry_points(group="opentelemetry_traces_sampler", name=name))


def _ignored(name: str, expected: str, effect: str) -> Problem:
    return Problem(f"environment variable {name}", 0, "", f"expected {expected}, got {value_of(name)!r}; {effect}")
