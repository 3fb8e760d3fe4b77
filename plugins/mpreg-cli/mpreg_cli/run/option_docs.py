"""The options of a strategy or service, from its Struct: as JSON Schema, and as rows for a table.

A Struct's docstring tells of its options in a list, one ``- `name`: what it does`` each.
"""

import inspect
import re
from collections.abc import Iterator
from typing import Any

import msgspec
from msgspec import Struct

_ITEM = re.compile(r"^- ((?:`\w+`(?:, )?)+): ", re.MULTILINE)
_WORDS = {"string": "text", "integer": "integer", "boolean": "true or false", "object": "mapping"}
"""A type of JSON Schema -> the word for people."""

_SIDES = {"minimum": "at least", "exclusiveMinimum": "above", "maximum": "up to", "exclusiveMaximum": "below"}


def schema(options: type[Struct]) -> dict[str, Any]:
    """The JSON Schema of an options Struct as one object. A duration or a size is a number, and has `x-unit`."""
    whole = _plain_schema(options)
    for name, unit in _units(options).items():
        whole["properties"][name]["x-unit"] = unit
    return whole


def _units(options: type[Struct]) -> dict[str, str]:
    """Option -> the unit of its plain number, for those that have one."""
    from mpreg_node.config.decode import field_types
    from mpreg_node.config.quantities import unit_of

    return {name: unit for name, hint in field_types(options).items() if (unit := unit_of(name, hint))}


def _plain_schema(options: type[Struct]) -> dict[str, Any]:
    """The JSON Schema of the decoded options, with each option's description."""
    (top,), defs = msgspec.json.schema_components([options], ref_template="#/$defs/{name}")
    own = dict(defs.pop(options.__name__) if "$ref" in top else top)
    intro, texts = descriptions(options)
    own["properties"] = {
        name: found | ({"description": texts[name]} if name in texts else {})
        for name, found in own.get("properties", {}).items()
    }
    return {"$schema": "https://json-schema.org/draft/2020-12/schema", **own, "description": intro} | (
        {"$defs": defs} if defs else {}
    )


def descriptions(options: type[Struct]) -> tuple[str, dict[str, str]]:
    """Return the docstring's introduction, and its description of each option."""
    intro, *parts = _ITEM.split(inspect.cleandoc(options.__dict__.get("__doc__") or ""))  # its own one, not Struct's
    texts = {
        name: " ".join(text.split())
        for names, text in zip(parts[::2], parts[1::2], strict=True)
        for name in re.findall(r"\w+", names)
    }
    return " ".join(intro.split()), texts


def rows(options: type[Struct]) -> Iterator[tuple[str, str, str, str]]:
    """Each option: name, type with bounds, default, description."""
    whole = schema(options)
    for name, found in whole["properties"].items():
        default = found.get("default", "-")
        shown = "none" if default is None else default if isinstance(default, str) else msgspec.json.encode(default)
        text = shown.decode() if isinstance(shown, bytes) else shown
        yield name, kind(found, whole.get("$defs", {})), text, found.get("description", "")


def kind(found: dict[str, Any], defs: dict[str, Any]) -> str:
    """`number, 0.05 to 60`, `a or b`. That a value may be null goes without saying: it is the default then."""
    if "$ref" in found:
        return kind(defs[found["$ref"].rsplit("/", 1)[-1]], defs)
    if "x-unit" in found:
        number = next(one for one in found.get("anyOf", [found]) if one.get("type") != "null")
        return ", ".join([found["x-unit"], *_bounds({key: number[key] for key in _SIDES if key in number})])
    if "anyOf" in found:
        return " or ".join(kind(one, defs) for one in found["anyOf"] if one.get("type") != "null")
    if "enum" in found:
        return " or ".join(str(word) for word in found["enum"] if word is not None)
    name = str(found.get("type", "any"))
    if name == "array" and isinstance(found.get("items"), dict):
        return f"list of {kind(found['items'], defs)}"
    return ", ".join([_WORDS.get(name, name), *_bounds(found)])


def _bounds(found: dict[str, Any]) -> Iterator[str]:
    from mpreg_node.config.quantities import plain_bound

    if "minimum" in found and "maximum" in found:
        yield f"{plain_bound(found['minimum'])} to {plain_bound(found['maximum'])}"
    else:
        yield from (f"{words} {plain_bound(found[key])}" for key, words in _SIDES.items() if key in found)
    if found.get("minLength", 0) > 1:
        yield f"at least {found['minLength']} characters"
    if "maxLength" in found:
        yield f"up to {found['maxLength']} characters"
    if "pattern" in found:
        yield f"like {found['pattern']}"
