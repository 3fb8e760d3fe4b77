"""From a request to the arguments of a method, whose caller may have another version of the interface.

A payload has two readings: it is the value of one parameter, or an object with a member for each argument. A stub says
which in its `CallForm`. For any other caller the method's own reading applies, unless the payload fits only the other.
"""

from collections.abc import Callable, Sequence
from copy import deepcopy
from functools import partial
from inspect import Parameter
from types import NoneType
from typing import Any, NamedTuple

from mpreg_client.interfaces.methods import Method
from mpreg_client.values.annotations import alternatives, fields_of, name_of
from mpreg_client.values.decoding import read
from mpreg_client.values.marks import marks_of
from mpreg_client.values.typed import RefusedPayloadError
from mpreg_client.wire.call_form import CallForm, checksum, split_form
from mpreg_core.api.messages import Request


class _Call(NamedTuple):
    payload: Any
    text: bytes
    form: CallForm | None


type _Reading = Callable[[_Call], dict[str, Any]]


class ArgumentReader:
    """Reads the calls of one method. It refuses an argument that the method lacks, unless that has its default."""

    def __init__(self, method: Method) -> None:
        self._method, self._parameters = method, method.signature.parameters
        self._values = {checksum(name): partial(self._as_value, it) for name, it in self._parameters.items()}
        first = next((it for it in self._parameters.values() if it.kind is not it.KEYWORD_ONLY), None)
        self._as_first = [] if first is None else [partial(self._as_value, first)]
        kinds = () if first is None else alternatives(first.annotation)
        self._first_keys = {field.key for kind in kinds for field in fields_of(kind) or ()}

    def read(self, request: Request) -> dict[str, Any]:
        """Return an argument for each parameter. Raises `RefusedPayloadError` if no reading fits."""
        call, faults = _Call(request.payload, *split_form(marks_of(request))), dict[_Reading, str]()
        for reading in self._readings_if_bare(call) if self._method.is_bare else self._readings(call):
            try:
                return reading(call)
            except (ValueError, TypeError) as error:
                faults[reading] = str(error)
        fault = next(iter(faults.values()))
        if call.form is None:
            fault = faults.get(self._as_object, fault)
        raise RefusedPayloadError(f"{request.service} takes a value of type {name_of(self._method.takes)}: {fault}")

    def _readings_if_bare(self, call: _Call) -> Sequence[_Reading]:
        """A record with the caller's parameters as its fields stands for them."""
        payload, _, form = call
        if form is not None and form.parameter:
            return self._as_first
        if not isinstance(payload, dict):
            return [*self._as_first, self._as_nothing] if payload is None else self._as_first
        is_record = not self._first_keys.isdisjoint(payload) if payload else bool(self._first_keys)
        is_named = not self._parameters.keys().isdisjoint(payload)
        if form is None:
            if self._holds_record(payload):
                return [self._as_object]
            return self._as_first if payload else [*self._as_first, self._as_nothing]
        if not is_record:
            return [self._as_object]
        return [self._as_object, *self._as_first] if is_named or not payload else self._as_first

    def _holds_record(self, payload: dict[str, Any]) -> bool:
        """True if an object has the whole record under its parameter's name, and so is not that record itself."""
        ((name, parameter),) = self._parameters.items()
        if name in self._first_keys or not isinstance(member := payload.get(name), dict):
            return False
        takes_only_records = all(it is NoneType or fields_of(it) for it in alternatives(parameter.annotation))
        return takes_only_records and member.keys() == self._first_keys and not payload.keys() >= self._first_keys

    def _readings(self, call: _Call) -> Sequence[_Reading]:
        """Without a form, a member with the name of a parameter is an argument, or else a field of the first record."""
        payload, _, form = call
        if form is not None and not form.parameter:
            return [self._as_object]
        named = self._parameters.keys() & payload if isinstance(payload, dict) else set()
        if form is not None:
            if (as_value := self._values.get(form.parameter)) is not None:
                return [as_value, self._as_object] if named else [as_value]
            return [self._as_object if named or (payload == {} and self._parameters) else self._as_unknown]
        if not self._parameters:
            return [self._as_nothing if payload in ({}, None) else self._as_unknown]
        if payload is None:
            return [self._as_object, *self._as_first, self._as_nothing]
        if not named <= self._first_keys:
            return [self._as_object]
        if named or not (isinstance(payload, dict) and payload):
            return [self._as_object, *self._as_first]
        if self._first_keys.isdisjoint(payload):
            return [self._as_object]
        return [*self._as_first, self._as_object]  # the second would drop all that was sent

    def _as_value(self, parameter: Parameter, call: _Call) -> dict[str, Any]:
        return self._with_defaults({parameter.name: read(call.payload, parameter.annotation, call.text)})

    def _as_object(self, call: _Call) -> dict[str, Any]:
        payload, text, form = call
        record = read(payload, self._method.arguments, text)
        if not payload.keys() <= self._parameters.keys():
            for index, name in enumerate(payload):
                if name not in self._parameters:
                    self._on_unknown(f"the argument {name!r:.80}", index, form)
        return {name: getattr(record, name) for name in self._parameters}

    def _as_unknown(self, call: _Call) -> dict[str, Any]:
        """Read the value of a parameter that the method lacks. It may be one of its own under an earlier name."""
        if self._parameters and (call.form is None or call.form.is_chosen(0)):
            raise ValueError(f"expected one of {', '.join(self._parameters)}, got an argument of another name")
        self._on_unknown("an argument", 0, call.form)
        return self._as_nothing(call)

    def _as_nothing(self, call: _Call) -> dict[str, Any]:
        return self._with_defaults({})

    def _with_defaults(self, arguments: dict[str, Any]) -> dict[str, Any]:
        for name, it in self._parameters.items():
            if name not in arguments:
                if it.default is it.empty:
                    raise ValueError(f"the call lacks the argument {name!r}; give a new parameter a default")
                arguments[name] = deepcopy(it.default)
        return arguments

    def _on_unknown(self, argument: str, index: int, form: CallForm | None) -> None:
        if form is None or form.is_chosen(index):
            where = self._method.where
            raise ValueError(f"a caller passes {argument}, which this server's {where} lacks; update the server")
