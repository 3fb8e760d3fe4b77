"""`${NAME}` in the values of a file: variables of the environment."""

import re
from collections.abc import Mapping

from mpreg_node.config.decode import Text
from mpreg_node.config.problems import Origins, Path, Problem, problem_at

_REFERENCE = re.compile(r"\$\{(?:(?P<name>[A-Za-z_][A-Za-z0-9_]*)(?::-(?P<default>[^}]*))?\})?")


def substitute(data: object, env: Mapping[str, str], origins: Origins, problems: list[Problem]) -> object:
    """A copy of the data with `${NAME}` and `${NAME:-default}` replaced in its texts, once: no text is looked at again.

    A default stands for an unset or empty variable; an unset one without a default is a problem.
    """

    def walk(value: object, path: Path) -> object:
        if isinstance(value, Mapping):
            return {str(key): walk(item, (*path, str(key))) for key, item in value.items()}
        if isinstance(value, list | tuple):
            return [walk(item, (*path, index)) for index, item in enumerate(value)]
        if isinstance(value, str) and "${" in value:
            return Text(_REFERENCE.sub(lambda match: replace(match, path), value))
        return value

    def replace(match: re.Match[str], path: Path) -> str:
        name, default = match["name"], match["default"]
        if name is None:
            message = "expected ${NAME} or ${NAME:-default}, got a ${ that is neither"
        elif name in env and (env[name] or default is None):
            return env[name]
        elif default is not None:
            return default
        else:
            message = f"environment variable {name} is not set; set it, or write ${{{name}:-default}}"
        problems.append(problem_at(path, message, origins))
        return ""

    return walk(data, ())
