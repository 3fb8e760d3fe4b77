"""`${NAME}` in the values of a file: environment variables, in the forms of shells and compose files."""

import os
import re
from collections.abc import Mapping
from typing import NamedTuple

from mpreg_node.config.decode import Text
from mpreg_node.config.problems import ROLES_PATH, Origins, Path, Problem, problem_at
from mpreg_node.config.shell_forms import is_path_key, literal_path_exists

_OPENING = re.compile(r"\$\{(?P<name>[A-Za-z_][A-Za-z0-9_]*)(?P<operator>:?[-?]|(?=\}))")
_OPENING_OR_END = re.compile(rf"{_OPENING.pattern}|\}}")
_NESTING_MAX = 16

_UNNESTED = re.compile(r"\$\{(?P<name>[A-Za-z_][A-Za-z0-9_]*)(?::-(?P<default>[^}]*))?\}")
"""A reference that ends at its first brace."""


class _Expansion(NamedTuple):
    """A text with its variables replaced, and the messages about those that could not be."""

    text: str
    errors: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()


def substitute(
    data: object, env: Mapping[str, str], origins: Origins, problems: list[Problem], warnings: list[Problem]
) -> object:
    """Return a copy of the data with the variables in its texts replaced. A variable's value is not expanded again.

    `${NAME:-default}` gives the default for an unset or empty variable, and `${NAME-default}` for an unset one. A
    default may have variables. `${NAME}` and `${NAME?why}` of an unset variable are problems, and so is `${NAME:?why}`
    of an empty one. Within a default, an unset `${name}` with lower case stays as text: it may be a template.
    """

    def walk(value: object, path: Path) -> object:
        if isinstance(value, Mapping):
            return {str(key): walk(item, (*path, str(key))) for key, item in value.items()}
        if isinstance(value, list | tuple):
            return [walk(item, (*path, index)) for index, item in enumerate(value)]
        if isinstance(value, str) and "${" in value:
            found = _expand_grant(value, env) if path[:3] == ROLES_PATH else _expand(value, env, 0)
            if is_path_key(path) and (literal := _unnested(value, env)) != found.text and os.path.lexists(literal):
                found = found._replace(errors=(literal_path_exists(literal, None if found.errors else found.text),))
            problems.extend(problem_at(path, message, origins) for message in found.errors)
            warnings.extend(problem_at(path, message, origins) for message in found.warnings)
            return Text(found.text)
        return value

    return walk(data, ())


def _expand_grant(written: str, env: Mapping[str, str]) -> _Expansion:
    """Expand a grant. An empty variable counts as unset, because a shorter prefix is a wider grant."""
    found = _expand(written, {name: text for name, text in env.items() if text.strip(", \t\r\n")}, 0)
    if not found.text.strip() and not found.errors:
        return _Expansion("", ("expected a value, got a variable whose default is empty; set it, or remove the value",))
    return found


def _unnested(written: str, env: Mapping[str, str]) -> str:
    """Return a path with the variables inside its defaults taken literally, or nothing if it needs an unset one."""
    if any(each["default"] is None and each["name"] not in env for each in _UNNESTED.finditer(written)):
        return ""
    return _UNNESTED.sub(lambda each: env.get(each["name"]) or each["default"] or "", written)


def _expand(text: str, env: Mapping[str, str], depth: int) -> _Expansion:
    parts: list[str] = []
    errors: list[str] = []
    warnings: list[str] = []
    at = 0
    while (start := text.find("${", at)) >= 0:
        parts.append(text[at:start])
        opening = _OPENING.match(text, start)
        end = _end(text, opening.end()) if opening else -1
        if opening is None or end < 0:
            if not depth:
                return _Expansion("", ("expected ${NAME} or ${NAME:-default}, got a ${ that is neither",))
            parts.append("${")  # a default may be a secret with any characters
            at = start + 2
            continue
        value = _value(opening["name"], opening["operator"], text[opening.end() : end], env, depth)
        parts.append(value.text)
        errors += value.errors
        warnings += value.warnings
        at = end + 1
    return _Expansion("".join(parts) + text[at:], tuple(errors), tuple(warnings))


def _end(text: str, start: int) -> int:
    """Return the position of the brace that closes a reference, or -1. Without a matching one, it is the first."""
    depth = 0
    for found in _OPENING_OR_END.finditer(text, start):
        depth += 1 if found["name"] else -1
        if depth < 0:
            return found.start()
        if depth > _NESTING_MAX:
            break
    return text.find("}", start)


def _value(name: str, operator: str, operand: str, env: Mapping[str, str], depth: int) -> _Expansion:
    if name in env and (env[name].strip("\r") or not operator.startswith(":")):
        return _Expansion(env[name])
    if operator.endswith("-"):
        return _expand(operand, env, depth + 1)
    if depth and not operator and not name.isupper():  # not named in the message: the default may be a secret
        return _Expansion(
            f"${{{name}}}", (), ("a ${...} in the default names no variable that is set, and stays as text",)
        )
    why = f": {operand}" if operand else f"; set it, or write ${{{name}:-default}}"
    return _Expansion("", (f"environment variable {name} is not set{why}",))
