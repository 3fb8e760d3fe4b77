"""Copies of pydantic models that check the same JSON, but run no code of the program."""

from collections.abc import Set
from typing import Annotated, Any, Union, get_args, get_origin

from mpreg_client.values.annotations import (
    SCALARS,
    Field,
    alternatives,
    annotated,
    class_of,
    fields_of,
    is_container,
    is_recursive,
    is_union,
    reachable,
    resolved,
)
from mpreg_client.values.models import is_model, shape_of
from mpreg_client.values.user_code import has_own_form, may_rewrite, runs_code, transforms

_SETTINGS = ("allow_inf_nan", "arbitrary_types", "coerce_", "regex_", "str_", "strict", "val_")
"""The prefixes of the settings that decide which values a field takes."""


def mirror_of(kind: Any, outer: tuple[Any, ...] = ()) -> Any:
    """Return a type for pydantic with `Any` wherever code of the program may decide, or a type contains itself."""
    if not any(map(runs_code, reachable(kind))):
        return kind
    if is_recursive(kind):
        return Any
    origin, arguments = get_origin(kind := resolved(kind)), get_args(kind)
    if origin is Annotated:
        if any(map(transforms, arguments[1:])):
            return Any
        rules = [it for it in arguments[1:] if not runs_code(Annotated[Any, it])]
        inner = mirror_of(arguments[0], outer)
        return annotated(inner, rules) if inner is arguments[0] else inner
    if is_union(kind):
        return Union[tuple(mirror_of(it, outer) for it in arguments)]  # noqa: UP007
    if is_container(kind):
        return (list if issubclass(origin, Set) else origin)[tuple(mirror_of(it, outer) for it in arguments)]
    if not (fields := fields_of(kind)) or not fields[0].info or kind in outer or has_own_form(class_of(kind)):
        return Any
    from pydantic import RootModel, create_model

    config = getattr(kind, "model_config", None) or getattr(kind, "__pydantic_config__", {})
    settings: Any = {name: it for name, it in config.items() if name.startswith(_SETTINGS)}
    declared: dict[str, Any] = {f"f{index}": _field(kind, it, (*outer, kind)) for index, it in enumerate(fields)}
    if shape_of(kind).is_root:
        return Any if settings else RootModel.__class_getitem__(declared["f0"][0])
    return create_model(class_of(kind).__name__, __config__=settings, **declared)


def _field(record: Any, field: Field, outer: tuple[Any, ...]) -> tuple[Any, Any]:
    import pydantic

    key = field.key if is_model(record) or len(outer) > 1 else field.name
    is_by_pydantic = is_model(record) or all(it in tuple(SCALARS) for it in alternatives(field.kind))  # or by msgspec
    if may_rewrite(class_of(record), field) or not is_by_pydantic:
        return Any, pydantic.Field(None, alias=key)
    default = ... if field.is_required else shape_of(record).defaults.get(key)
    if field.info.default_factory not in (None, list, dict):
        default = ()  # no JSON equals it
    return mirror_of(annotated(field.kind, field.info.metadata), outer), pydantic.Field(default, alias=key)
