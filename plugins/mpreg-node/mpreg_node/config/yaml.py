"""Reads a YAML file into plain data, with the line of every key. Trusts nothing about the file.

Of YAML it takes what a configuration needs: mappings, lists and plain scalars. Scalars mean what YAML 1.2 says they
mean, but for yes, no, on and off, which stay booleans as in YAML 1.1 since operators write them. So `12:30` and dates
are texts, not numbers in base 60. Aliases and merge keys are expanded within a bound. Tags are refused.
Top-level keys that begin with `x-` only hold anchors, as in compose files, and are left out.
"""

import math
import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path as FilePath

import yaml

from mpreg_core.text_files import NotTextError, read_text_file
from mpreg_node.config.problems import ConfigProblems, Layer, Origin, Path, Problem, dotted

BYTES_MAX = 1024 * 1024
DEPTH_MAX = 32
NODES_MAX = 200_000
"""Values in one file, aliases expanded."""

_TAG = "tag:yaml.org,2002:"
_QUOTED = re.compile(r"'([^']*)'|\"([^\"]*)\"")
_HARMLESS = re.compile(r".{0,2}|<[a-z ]+>")  # a mark, or the parser's own name of a token
_TAGGED = "tags are not allowed; a string that begins with ! needs quotes"
_TOO_DEEP = f"nested deeper than {DEPTH_MAX} levels"

_TAB_INDENT = re.compile(r"^ *\t[ \t]*(?=[^\s#])|\\\t", re.MULTILINE)
"""Tabs that are no mere separators: those that indent, and the escape of a tab."""

NO_BREAK_SPACE = "\u00a0"


class _Loader(yaml.SafeLoader):
    """Composes nodes to a bounded depth; nothing is constructed by it."""

    yaml_implicit_resolvers: dict[str | None, list[tuple[str, re.Pattern[str]]]] = {}  # noqa: RUF012 (pyyaml's own way)
    depth = 0

    def __init__(self, text: str, blanks: str) -> None:
        super().__init__(text)
        self._spaced = text.translate(dict.fromkeys(map(ord, blanks), " ")) + "\0"
        self._tabs = {at for found in _TAB_INDENT.finditer(text) for at in range(*found.span()) if text[at] == "\t"}

    def documents(self) -> Iterator[yaml.Node]:
        """Yield the documents that are not empty."""
        while self.check_node():
            document = self.get_node()
            if document is not None and document.tag != _TAG + "null":
                yield document

    def peek(self, index: int = 0) -> str:
        """Show the scanner a space for a tab or a no-break space between tokens. Scalars keep their characters.

        YAML allows such tabs, but PyYAML does not. Text that was copied from a web page has no-break spaces.
        """
        at: int = self.pointer + index
        is_tab = at in self._tabs and (not self.flow_level or self._spaced[at - 1] == "\\")
        return "\t" if is_tab else self._spaced[at]

    def compose_node(self, parent: yaml.Node | None, index: object) -> yaml.Node:
        """As the base class, but an error instead of a `RecursionError`."""
        if self.depth >= DEPTH_MAX:
            raise yaml.MarkedYAMLError(problem=_TOO_DEEP, problem_mark=self.get_mark())
        self.depth += 1
        try:
            return super().compose_node(parent, index)  # type: ignore[arg-type]
        finally:
            self.depth -= 1


for _name, _pattern, _first in (
    ("bool", r"yes|Yes|YES|no|No|NO|true|True|TRUE|false|False|FALSE|on|On|ON|off|Off|OFF", "yYnNtTfFoO"),
    ("null", r"~|null|Null|NULL|", "~nN"),
    ("int", r"[-+]?(?:0|[1-9][0-9]*)", "-+0123456789"),
    ("float", r"[-+]?(?:[0-9]+\.[0-9]*|\.[0-9]+|[0-9]+(?=[eE]))(?:[eE][-+]?[0-9]+)?", "-+0123456789."),
    ("merge", "<<", "<"),
):
    _firsts = [*_first, ""] if _name == "null" else list(_first)
    _Loader.add_implicit_resolver(_TAG + _name, re.compile(rf"(?:{_pattern})\Z"), _firsts)


def read_file(
    path: FilePath, is_verbatim: Callable[[Path, object], bool] = lambda path, value: False
) -> tuple[object, dict[Path, Origin]]:
    """The file's data and where each of its keys is. Raises `ConfigProblems`.

    A no-break space counts as a space. A value for which `is_verbatim` is true keeps it, as YAML says.
    """
    try:
        text = read_text_file(path, BYTES_MAX)
    except NotTextError as error:
        raise ConfigProblems([Problem(str(path), error.line, "", error.reason)]) from None
    except OSError as error:
        raise ConfigProblems([Problem(str(path), 0, "", f"cannot be read: {error.strerror or error}")]) from error
    strict = None
    if NO_BREAK_SPACE in text:
        with suppress(ConfigProblems):
            strict = read_text(text, str(path))
    try:
        data, origins = read_text(text, str(path), blanks=f"\t{NO_BREAK_SPACE}")
    except ConfigProblems:
        if strict is None:
            raise
        data, origins = strict
    if strict is not None:
        data = _with_verbatim(data, strict[0], is_verbatim, ())
    if isinstance(data, dict):
        data = {key: value for key, value in data.items() if not key.startswith("x-")}
    return data, origins


def _with_verbatim(value: object, strict: object, is_verbatim: Callable[[Path, object], bool], path: Path) -> object:
    """Return `value` with its verbatim texts taken from `strict`, another reading of the same file."""
    if isinstance(value, dict) and isinstance(strict, dict):
        return {key: _with_verbatim(item, strict.get(key), is_verbatim, (*path, key)) for key, item in value.items()}
    if isinstance(value, list) and isinstance(strict, list) and len(value) == len(strict):
        return [_with_verbatim(item, strict[index], is_verbatim, (*path, index)) for index, item in enumerate(value)]
    is_scalar = isinstance(value, str | int | float)
    return strict if is_scalar and isinstance(strict, str) and is_verbatim(path, value) else value


def _shown(quoted: re.Match[str]) -> str:
    return quoted[0] if _HARMLESS.fullmatch(quoted[1] or quoted[2] or "") else "(...)"


def read_text(text: str, file: str, layer: Layer = Layer.FILE, blanks: str = "\t") -> tuple[object, dict[Path, Origin]]:
    """A YAML text's data and where each of its keys is. Raises `ConfigProblems`.

    `file` names the text in errors. `blanks` are the characters that separate tokens as a space does.
    """
    try:
        documents = list(islice(_Loader(text, blanks).documents(), 2))
    except yaml.MarkedYAMLError as error:
        # Not str(error): that quotes the line, and the line may hold a secret. So may a name quoted in the problem.
        mark = error.problem_mark or error.context_mark
        words = ", ".join(part for part in (error.context, error.problem) if part)
        message = f"not valid YAML: {_QUOTED.sub(_shown, words)}"
        if mark and text[mark.index : mark.index + 1] == "\t":
            message += "; indent with spaces, not with tabs"
        raise ConfigProblems([Problem(file, mark.line + 1 if mark else 0, "", message)]) from None
    except yaml.reader.ReaderError as error:
        line = text.count("\n", 0, error.position) + 1
        raise ConfigProblems([Problem(file, line, "", "not valid YAML: a control character")]) from None
    if len(documents) > 1:
        message = "not valid YAML: expected a single document in the stream, got another; remove the --- between them"
        raise ConfigProblems([Problem(file, documents[1].start_mark.line, "", message)])
    reader = _Reader(file, layer)
    data = reader.read(documents[0], ()) if documents else None
    if reader.problems:
        raise ConfigProblems(reader.problems)
    return data, reader.origins


class _Reader:
    """Walks composed nodes. An alias is the same node again: walking it again expands it, within the bounds."""

    def __init__(self, file: str, layer: Layer) -> None:
        self.file = file
        self.layer = layer
        self.origins: dict[Path, Origin] = {}
        self.problems: list[Problem] = []
        self.nodes = 0

    def read(self, node: yaml.Node, path: Path) -> object:
        self._count(node, len(path))
        if isinstance(node, yaml.MappingNode) and node.tag == _TAG + "map":
            return self._mapping(node, path)
        if isinstance(node, yaml.SequenceNode) and node.tag == _TAG + "seq":
            for index, item in enumerate(node.value):
                self._place(item, (*path, index))
            return [self.read(item, (*path, index)) for index, item in enumerate(node.value)]
        if isinstance(node, yaml.ScalarNode):
            return self._scalar(node, path)
        return self._problem(node, path, _TAGGED)

    def _count(self, node: yaml.Node, depth: int) -> None:
        self.nodes += 1
        if self.nodes > NODES_MAX:
            self._stop(node, f"expected at most {NODES_MAX} values with aliases expanded, got more")
        if depth > DEPTH_MAX:  # an alias within itself, or aliases that nest
            self._stop(node, _TOO_DEEP)

    def _mapping(self, node: yaml.MappingNode, path: Path) -> dict[str, object]:
        mapping: dict[str, object] = {}
        for name, (key, value) in self._entries(node, path, len(path)).items():
            self._place(key, (*path, name))
            mapping[name] = self.read(value, (*path, name))
        return mapping

    def _entries(self, node: yaml.MappingNode, path: Path, depth: int) -> dict[str, tuple[yaml.Node, yaml.Node]]:
        """Name -> key and value. Own keys override merged ones, and an earlier merged mapping overrides a later one."""
        own: dict[str, tuple[yaml.Node, yaml.Node]] = {}
        merged: dict[str, tuple[yaml.Node, yaml.Node]] = {}
        for key, value in node.value:
            if depth > len(path):
                self._count(key, depth)
            if not isinstance(key, yaml.ScalarNode):
                self._problem(key, path, "expected a string as key, got a mapping or list")
            elif key.tag == _TAG + "merge":
                for source in value.value if isinstance(value, yaml.SequenceNode) else [value]:
                    self._count(source, depth + 1)
                    if source.tag == _TAG + "map":
                        for name, entry in self._entries(source, path, depth + 1).items():
                            merged.setdefault(name, entry)
                    else:
                        self._problem(key, path, "expected a mapping or a list of mappings after <<, such as *name")
            elif (name := self._text(key)) in own:  # as written: an id such as 123 or `no` is a fine key
                self._problem(key, (*path, name), f"duplicate key, first on line {own[name][0].start_mark.line + 1}")
            else:
                own[name] = key, value
        return merged | own

    def _text(self, node: yaml.ScalarNode) -> str:
        text: str = node.value
        try:  # JSON escapes a character above U+FFFF as two surrogates
            return text.encode("utf-16", "surrogatepass").decode("utf-16")
        except UnicodeDecodeError:
            self._problem(node, (), r"expected whole characters, got an escape such as \ud83d without its second half")
            return ascii(text)

    def _scalar(self, node: yaml.ScalarNode, path: Path) -> object:
        text = self._text(node)
        kind = node.tag.removeprefix(_TAG)
        if kind == "str" or kind == "merge":
            return text
        if path in self.origins:
            self.origins[path] = self.origins[path]._replace(written=text)
        if kind == "null":
            return None
        if kind == "bool":
            return text.lower() in ("yes", "true", "on")
        if kind in ("int", "float"):
            try:
                number = int(text) if kind == "int" else float(text)
                if math.isfinite(number):
                    return number
            except ValueError, OverflowError:
                pass
            return self._problem(node, path, "not a valid number")
        return self._problem(node, path, _TAGGED)

    def _place(self, node: yaml.Node, path: Path) -> None:
        self.origins[path] = Origin(self.layer, self.file, node.start_mark.line + 1)

    def _problem(self, node: yaml.Node, path: Path, message: str) -> object:
        self.problems.append(Problem(self.file, node.start_mark.line + 1, dotted(path), message))
        return None

    def _stop(self, node: yaml.Node, message: str) -> None:
        raise ConfigProblems([Problem(self.file, node.start_mark.line + 1, "", message)])
