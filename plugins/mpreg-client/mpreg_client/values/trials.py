"""Trial decoding at the sender, which shows the member of a union that a receiver would choose.

A trial is possible only if it runs no code of the program.
"""

from collections.abc import Callable, Iterator
from functools import partial
from types import NoneType
from typing import Annotated, Any, Union, get_args, get_origin

from mpreg_client.values.annotations import (
    annotated,
    is_union,
    reachable,
    resolved,
)
from mpreg_client.values.decoding import read
from mpreg_client.values.encoding import plain_other
from mpreg_client.values.forms import ROWS, form_of, is_record
from mpreg_client.values.models import (
    adapter_of,
    is_field_info,
)
from mpreg_client.values.user_code import (
    runs_code,
)


def trial_of(kind: Any, form: type | None, model: Any, is_lenient: bool) -> Callable[[Any], Any] | None:
    """Return a function that encodes and decodes a value whose JSON has some form, inside a model or outside of any."""
    kind = _narrowed(kind, form)
    config: Any = model.model_config if model else {}
    if config.get("json_encoders") or any(is_record(it) or runs_code(it) for it in reachable(kind)):
        return None
    if not model:
        return partial(_carry, kind, is_lenient)
    from pydantic import PydanticUserError, TypeAdapter

    try:
        adapter = TypeAdapter(kind, config=config)
    except (PydanticUserError, TypeError):
        return None
    return lambda it: adapter.validate_json(adapter.dump_json(it, warnings=False))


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
    return kind if form_of(kind) is form or getattr(kind, "__pydantic_root_model__", False) else NoneType


def may_try(value: Any) -> bool:
    """True if only the libraries run when a value is encoded and compared."""
    if runs_code(type(value)) or is_record(type(value)) or isinstance(value, Iterator):
        return False
    inside = value.items() if isinstance(value, dict) else value if isinstance(value, ROWS) else ()
    return all(map(may_try, inside))
