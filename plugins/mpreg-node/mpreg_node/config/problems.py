"""Configuration errors, and the origin of each value."""

from collections.abc import Callable, Mapping, Sequence
from enum import IntEnum
from itertools import chain
from typing import NamedTuple

from mpreg_core.errors import ConfigError

Path = tuple[str | int, ...]
"""Key path of a value, such as `("security", "gossip_keys", 0)`."""

type Report = Callable[[Path, str], None]
"""Takes the path of a key, and a message about it."""

ROLES_PATH: Path = ("security", "authorization", "roles")

ID_FORM = "expected 1 to 63 letters, digits, '.', '_' or '-' that begin with a letter or digit"


class Layer(IntEnum):
    """Source of a value. The higher layer takes precedence."""

    FILE = 0
    ENVIRONMENT = 1
    FLAG = 2


class Origin(NamedTuple):
    """Source of a value: `file` is a file, `environment variable X` or a flag. `line` is 0 outside files.

    `written` is the spelling of a number or a boolean, for a key that takes a text: `1.10` is not `1.1`.
    """

    layer: Layer
    file: str
    line: int = 0
    written: str = ""


type Origins = Mapping[Path, Origin]

NOWHERE = Origin(Layer.FILE, "")


class Problem(NamedTuple):
    """One error or warning. `line` is 0 and `path` is empty if they are unknown."""

    file: str
    line: int
    path: str
    message: str

    def __str__(self) -> str:
        place = f"{self.file}:{self.line}" if self.line else self.file
        return ": ".join(part for part in (place, self.path, self.message) if part)


class ToleratedProblem(Problem):
    """A likely mistake. It is a warning in a node's file, but `mpreg security` does not send it to all nodes."""

    __slots__ = ()


class ConfigProblems(ConfigError):
    """The configuration is wrong: every problem found, in the order of the file."""

    def __init__(self, problems: Sequence[Problem]) -> None:
        self.problems = sorted(set(problems))
        super().__init__("\n".join(str(problem) for problem in self.problems))


def dotted(path: Path) -> str:
    """The path as people write it: `security.gossip_keys[0]`."""
    text = "".join(f"[{part}]" if isinstance(part, int) else f".{part}" for part in path)
    return text.removeprefix(".")


def problem_at(path: Path, message: str, origins: Origins) -> Problem:
    """A problem with the value at `path`. If the value has no origin, that of the nearest thing around it counts, else
    that of the first one within it.
    """
    around = (origins[path[:end]] for end in range(len(path), 0, -1) if path[:end] in origins)
    within = (origin for at, origin in origins.items() if path and at[: len(path)] == path)
    origin = next(chain(around, within), NOWHERE)
    return Problem(origin.file, origin.line, dotted(path), message)
