"""Trial decoding at the sender, which shows the member of a union that a receiver would choose.

A trial is possible only if it runs no code of the program, other than a serializer or a validator without side effects.
"""

from collections.abc import Callable, Iterator
from functools import partial
from types import NoneType
from typing import Annotated, Any, Union, get_args, get_origin

from mpreg_client.values.annotations import (
    SCALARS,
    Field,
    alternatives,
    annotated,
    by_type,
    class_of,
    fields_of,
    is_union,
    reachable,
    resolved,
)
from mpreg_client.values.decoding import read
from mpreg_client.values.encoding import plain_other
from mpreg_client.values.forms import ROWS, UNTYPED, form_of, is_record
from mpreg_client.values.models import (
    adapter_of,
    extras_of,
    field_of,
    is_asymmetric,
    is_field_info,
    shape_of,
)
from mpreg_client.values.user_code import (
    has_implicit_methods,
    has_serializers,
    is_only_formatted,
    runs_code,
)


def trial_of(kind: Any, form: type | None, model: Any, is_lenient: bool) -> Callable[[Any], Any] | None:
    """Return a function that encodes and decodes a value whose JSON has some form, inside a model or outside of any."""
    kind = _narrowed(kind, form)
    config: Any = model.model_config if model else {}
    if config.get("json_encoders") or not _is_code_free(kind):
        return None
    if not model:
        return partial(_carry, kind, is_lenient)
    from pydantic import PydanticUserError, TypeAdapter

    try:
        adapter = TypeAdapter(kind, config=config)
    except PydanticUserError, TypeError:
        return None
    return lambda it: adapter.validate_json(adapter.dump_json(it, by_alias=True, warnings=False))


def field_trial_of(model: Any, field: Field) -> Callable[[Any], Any] | None:
    """Return a function that takes a model, and decodes what the serializer of one field writes."""
    is_plain = all(form_of(it) is None and it not in (bytes, *UNTYPED) for it in alternatives(field.kind))
    if not (is_plain and _is_code_free(field.kind) and is_only_formatted(model, field)) or shape_of(model).is_root:
        return None
    try:
        decode = adapter_of(dict.__class_getitem__((str, field.kind))).validate_json
    except TypeError:
        return None
    encode = partial(model.__pydantic_serializer__.to_json, include={field.name}, by_alias=False, warnings=False)
    return lambda it: decode(encode(it)).get(field.name)


def rules_trial_of(cls: type, rules: list[Any], model: Any) -> Callable[[Any], Any] | None:
    """Return a function that passes a scalar through self-contained rules. Only a model runs their serializers."""
    if any(type(it).__name__ not in ("AfterValidator", "PlainSerializer") for it in rules):
        return None
    try:
        adapter = adapter_of(annotated(cls, rules))
    except TypeError:
        return None
    return lambda it: (
        adapter.validate_json(adapter.dump_json(it, warnings=False)) if model else adapter.validate_python(it)
    )


def _carry(kind: Any, is_lenient: bool, value: Any) -> Any:
    try:
        return read(plain_other(value), kind)
    except ValueError:
        if not is_lenient:
            raise
    return adapter_of(kind).validate_python(plain_other(value))


def _narrowed(kind: Any, form: type | None) -> Any:
    """Return a union with None in place of each member whose JSON has another form."""
    if get_origin(kind := resolved(kind)) is Annotated:
        inner = _narrowed(get_args(kind)[0], form)
        rules = [each for it in get_args(kind)[1:] for each in (it.metadata if is_field_info(it) else [it])]
        return annotated(inner, rules) if inner is not NoneType else inner
    if is_union(kind):
        return Union[tuple(_narrowed(it, form) for it in get_args(kind))]  # noqa: UP007
    return (
        kind
        if form_of(kind) is form or kind in UNTYPED or getattr(kind, "__pydantic_root_model__", False)
        else NoneType
    )


@by_type
def _is_code_free(kind: Any) -> bool:
    return not any(runs_code(it) or (is_record(it) and not _is_plain_record(it)) for it in reachable(kind))


def _is_plain_record(kind: Any) -> bool:
    cls = class_of(kind)
    return not (
        has_implicit_methods(cls)
        or has_serializers(cls)
        or is_asymmetric(kind)
        or getattr(cls, "__parameters__", None)  # its objects lack the type arguments
        or getattr(cls, "model_config", {}).get("json_encoders")
        or any(getattr(it.info, "exclude_if", None) for it in fields_of(kind) or ())
    )


def may_try(value: Any) -> bool:
    """True if only the libraries run when a value is encoded and compared."""
    if (cls := type(value)) in SCALARS:
        return True
    if not _is_code_free(cls) or isinstance(value, Iterator):
        return False
    if fields := fields_of(cls):
        return all(may_try(field_of(value, it.name)) for it in fields) and may_try(extras_of(value))
    inside = value.items() if isinstance(value, dict) else value if isinstance(value, ROWS) else ()
    return all(map(may_try, inside))
