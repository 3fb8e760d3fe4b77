"""Records that pydantic validates, but msgspec encodes, such as pydantic's dataclasses.

Their JSON has the names of the fields, and the values after validation. So validators may refuse those, but must not
parse or escape them a second time.
"""

from typing import Annotated, Any

from mpreg_client.values.annotations import class_of, fields_of
from mpreg_client.values.model_json import renamed
from mpreg_client.values.models import adapter_of, has_schema, input_paths

_NOT_PARSED = {"json_type", "json_invalid", "base64_decode"}


def validate_record(kind: Any, members: dict[str, Any], *, is_whole: bool) -> Any:
    """Return the record with some members. It `is_whole` if they have each field, with its declared type."""
    cls, fields = class_of(kind), fields_of(kind) or ()
    if "__pydantic_validator__" not in vars(cls):
        validate = adapter_of(kind).validate_python
        has_by_name = "by_name" in (validate.__kwdefaults__ or ())  # since pydantic 2.11
        return validate(members, by_name=True) if has_by_name else validate(members)
    kept = [
        it
        for it in fields
        if (is_whole and not hasattr(cls, "__post_init__")) or getattr(it.info, "init", None) is False
    ]
    try:
        record = _construct(kind, members)
    except (ValueError, TypeError, AttributeError) as error:
        if not (is_whole and _expects_text(error)):
            raise
        record = object.__new__(cls)
        for it in fields:
            if constraints := [each for each in it.info.metadata if not has_schema(each)]:
                adapter_of(Annotated[it.kind, *constraints]).validate_python(members[it.name])
            object.__setattr__(record, it.name, members[it.name])
        getattr(record, "__post_init__", lambda: None)()
    for it in kept:
        if it.name in members:
            object.__setattr__(record, it.name, members[it.name])
    return record


def _construct(kind: Any, members: dict[str, Any]) -> Any:
    from pydantic_core import ArgsKwargs

    fields = fields_of(kind) or ()
    later = [it.name for it in fields if getattr(it.info, "init", None) is False]
    paths = {it.name: input_paths(it)[0] for it in fields}
    given = renamed({name: it for name, it in members.items() if name not in later}, paths)
    is_strict = getattr(class_of(kind), "__pydantic_config__", {}).get("strict")  # then the adapter takes only objects
    return kind(**given) if is_strict else adapter_of(kind).validate_python(ArgsKwargs((), given))


def _expects_text(error: Exception) -> bool:
    """True if a validator has not refused a value, but has failed on one that it has parsed already."""
    if not hasattr(error, "errors"):
        return not isinstance(error, ValueError)
    causes = [(it["type"], it.get("ctx", {}).get("error")) for it in error.errors()]
    return all(name in _NOT_PARSED or isinstance(cause, UnicodeDecodeError) for name, cause in causes)
