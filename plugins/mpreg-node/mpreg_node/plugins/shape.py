"""Static validation of a plugin's specs against the contracts."""

import inspect
import re
from functools import reduce
from operator import or_
from typing import Any

import msgspec
from msgspec import Struct

from mpreg_core.contracts.access import AuthenticationSpec
from mpreg_core.contracts.caller import CallerSpec
from mpreg_core.contracts.gateway_route import AnyGatewayRouteSpec, GatewayRequest, GatewayRouteSpec
from mpreg_core.contracts.merge import MergePolicySpec
from mpreg_core.contracts.service import ServiceSpec
from mpreg_core.contracts.strategy import API_MINOR, AnySpec, BalancerSpec, StrategySpec, TransportSpec
from mpreg_core.errors import ApiMismatchError, ContractViolationError
from mpreg_node.config.decode import is_struct
from mpreg_node.features.spec import AnyFeatureSpec, FeatureSpec

_NAME = re.compile(r"[a-z0-9][a-z0-9_-]{0,62}")
_WIRE_MAX = 65_535
SAMPLES_MIN = 3


type Provided = (
    AnySpec
    | ServiceSpec[Any]
    | MergePolicySpec
    | CallerSpec
    | AnyFeatureSpec
    | AuthenticationSpec[Any]
    | AnyGatewayRouteSpec
)
"""A named spec that a plugin can provide."""

_KINDS = {
    ServiceSpec: "service",
    MergePolicySpec: "merge policy",
    CallerSpec: "caller",
    FeatureSpec: "feature",
    AuthenticationSpec: "authentication method",
    GatewayRouteSpec: "gateway route",
}


def title_of(spec: Provided) -> str:
    """`routing strategy 'ring'`, as errors name it."""
    if isinstance(spec, StrategySpec):
        return f"{spec.family} strategy {spec.name!r}"
    return f"{_KINDS[type(spec)]} {spec.name!r}"


def check_shape(spec: Provided) -> None:
    """Raises `ContractViolationError`, or `ApiMismatchError` for a strategy made for a newer contract."""
    what = title_of(spec)
    if isinstance(spec, StrategySpec) and (not isinstance(spec.api, int) or not 0 <= spec.api <= API_MINOR):
        raise ApiMismatchError(f"{what} needs contract 1.{spec.api}, this core has 1.{API_MINOR}: update mpreg-core")
    try:
        _expect(_is_name(spec.name), "a name of lower case, digits, '_' and '-'", spec.name)
        is_line = isinstance(spec.summary, str) and spec.summary and "\n" not in spec.summary
        _expect(is_line, "one line as summary", spec.summary)
        if isinstance(spec, MergePolicySpec):
            _check_merge_policy(spec)
        elif isinstance(spec, CallerSpec):
            is_named = isinstance(spec.schemes, tuple) and spec.schemes and all(map(_is_name, spec.schemes))
            _expect(is_named, "a tuple of names as schemes", spec.schemes)
            _expect(_is_plain(spec.create), "create to be a plain function", spec.create)
        elif isinstance(spec, FeatureSpec):
            _expect(_is_plain(spec.create), "create to be a plain function", spec.create)
            _expect(_is_plain(spec.api), "api to be a plain function", spec.api)
            if spec.options is not None:
                _check_options(spec.options)
        elif isinstance(spec, AuthenticationSpec):
            _check_options(spec.options)
            _expect(_is_plain(spec.create), "create to be a plain function", spec.create)
        elif isinstance(spec, GatewayRouteSpec):
            _expect(_is_plain(spec.create), "create to be a plain function", spec.create)
            are_requests = isinstance(spec.samples, tuple) and all(type(it) is GatewayRequest for it in spec.samples)
            _expect(are_requests, "a tuple of GatewayRequest as samples", spec.samples)
            if spec.options is not None:
                _check_options(spec.options)
        elif isinstance(spec, ServiceSpec):
            _check_options(spec.options)
            _expect(callable(spec.run), "run to be an async function", spec.run)
            _expect(spec.check is None or _is_plain(spec.check), "check to be a plain function", spec.check)
            _expect(spec.listens is None or _is_plain(spec.listens), "listens to be a plain function", spec.listens)
        else:
            _check_options(spec.options)
            _check_strategy(spec)
    except ContractViolationError as error:
        raise ContractViolationError(f"{what}: {error.message}") from error.__cause__


def _expect(holds: object, expected: str, got: object) -> None:
    if not holds:
        raise ContractViolationError(f"expected {expected}, got {got!r}")


def _is_name(name: object) -> bool:
    return isinstance(name, str) and _NAME.fullmatch(name) is not None


def _is_plain(function: object) -> bool:
    return callable(function) and not inspect.iscoroutinefunction(function)


def _check_merge_policy(spec: MergePolicySpec) -> None:
    _expect(_is_plain(spec.merge), "merge to be a plain function", spec.merge)
    is_enough = isinstance(spec.samples, tuple) and len(spec.samples) >= SAMPLES_MIN
    _expect(is_enough, f"a tuple of at least {SAMPLES_MIN} samples", spec.samples)


def _check_strategy(spec: AnySpec) -> None:
    _expect(spec.protocol == "" or _is_name(spec.protocol), "a name as protocol", spec.protocol)
    is_pair = isinstance(spec.wire, tuple) and list(map(type, spec.wire)) == [int, int]
    _expect(is_pair, "two wire versions, lowest and highest", spec.wire)
    _expect(1 <= spec.wire[0] <= spec.wire[1] <= _WIRE_MAX, "wire versions 1 <= lowest <= highest", spec.wire)
    _expect(_is_plain(spec.create), "create to be a plain function", spec.create)
    if not isinstance(spec, TransportSpec | BalancerSpec):
        _check_messages(spec.messages)


def _check_options(options: type[Struct]) -> None:
    _expect(is_struct(options), "options to be a msgspec Struct", options)
    _check_flags(options, options.__name__, "frozen", "forbid_unknown_fields")
    for field in msgspec.structs.fields(options):
        if field.required:
            raise ContractViolationError(f"expected a default for option {field.name!r}, got none")
        if field.encode_name == "strategy":
            raise ContractViolationError("no option may be called 'strategy', the key that names the strategy")
    try:
        options()
    except (ValueError, TypeError) as error:
        raise ContractViolationError(f"the default options are not valid: {error}") from error


def _check_messages(messages: tuple[type[Struct], ...]) -> None:
    _expect(isinstance(messages, tuple), "a tuple of messages", messages)
    for message in messages:
        _expect(is_struct(message), "messages to be msgspec Structs", message)
        _check_flags(message, f"message {message.__name__}", "frozen", "array_like")
        if message.__struct_config__.tag is None:
            raise ContractViolationError(f"expected message {message.__name__} to have a tag")
    if messages:
        try:
            msgspec.msgpack.Decoder(reduce(or_, messages))
        except (TypeError, ValueError) as error:  # two have one tag, or a field has a type without a wire form
            raise ContractViolationError(f"the messages cannot be decoded as one union: {error}") from error


def _check_flags(kind: type[Struct], name: str, *flags: str) -> None:
    for flag in flags:
        if not getattr(kind.__struct_config__, flag):
            raise ContractViolationError(f"expected {name} to have {flag}=True")
