"""Resolves what a shell would have resolved, and removes what environment files leave in values.

A path gets `~` and `$NAME` expanded. No other value does, because a secret may have any characters. A variable loses
the carriage return of a file with Windows line ends, and the quotes that `docker run --env-file` passes on.

A path that also exists under its literal name is refused: a node may have its data there, and must not start empty.
A text that other nodes must have too, such as a secret, keeps its quotes and spaces.
"""

import os
import re
from collections.abc import Mapping

from mpreg_node.config.decode import Text, is_secret_key
from mpreg_node.config.model import SECTION_OF
from mpreg_node.config.problems import ROLES_PATH, Layer, Origins, Path, Problem, problem_at
from mpreg_node.config.yaml import NO_BREAK_SPACE

_PATH_KEY = re.compile(r"(?:^|_)(?:file|dir|directory)$")
_VARIABLE = re.compile(r"\$(?P<name>[A-Z_][A-Z0-9_]*(?![a-z])|(?<![^/]\$)[A-Za-z_]\w*)", re.ASCII)
_UNEXPANDED = re.compile(r"\$(?P<name>[A-Z][A-Z0-9_]+)")
_CARRIAGE_RETURN = re.compile(r"\r(?!\n.)", re.DOTALL)
_QUOTED = re.compile(r"""\s*(?:"([^"]*)"|'([^']*)'|[\u201c\u201e\u2018](.*)[\u201d\u201c\u2019])\s*""")
_FREE_SECTIONS = ("plugins", "tiers", *SECTION_OF.values())
_SHARED_TEXTS = ("secret_key", "previous_secret_keys", "issuer", "audience")
"""Keys that all nodes must agree on, or they refuse each other's tokens."""

_RENAME_FIRST = "rename it before you change the key"
_STRAY_SPACE = re.compile(f"^{NO_BREAK_SPACE}|{NO_BREAK_SPACE}(?:$|#)")


def is_path_key(path: Path) -> bool:
    """True if the key names a file or a directory."""
    return _PATH_KEY.search(_name(path)) is not None and path[:2] != ("node", "tags")


def is_verbatim(path: Path, value: object) -> bool:
    """True if any character may belong to the key's value, unlike that of an id, a host or a number."""
    name = _name(path)
    if name in _SHARED_TEXTS or name.endswith("_roles") or is_path_key(path) or path[:2] == ("node", "tags"):
        return True
    is_option = _is_free(path) and name not in ("strategy", "block", "require")
    return is_option and (isinstance(value, str) or is_secret_key(name))


def _name(path: Path) -> str:
    return next((key for key in reversed(path) if isinstance(key, str)), "")


def _is_free(path: Path) -> bool:
    """True if the core does not know the form of the key's value."""
    if path[:3] == ("security", "authentication", "options"):
        return True
    return bool(path) and (path[0] in _FREE_SECTIONS or path[:2] == ("node", "tags") or _name(path) in _SHARED_TEXTS)


class ShellForms:
    """Rewrites the texts of a merged configuration, and collects problems and warnings."""

    def __init__(self, env: Mapping[str, str], origins: Origins) -> None:
        self._env = env
        self._origins = origins
        self.problems: list[Problem] = []
        self.warnings: list[Problem] = []

    def resolve(self, value: object, path: Path = ()) -> object:
        """Return a copy of the value with its texts rewritten."""
        if isinstance(value, dict):
            return {key: self.resolve(item, (*path, key)) for key, item in value.items()}
        if isinstance(value, list):
            return [self.resolve(item, (*path, index)) for index, item in enumerate(value)]
        if not isinstance(value, str):
            return value
        text = self._path(value, path) if is_path_key(path) else self._text(value, path)
        return value if text == value else Text(text) if isinstance(value, Text) else text

    def _text(self, text: str, path: Path) -> str:
        name, is_free, is_variable = _name(path), _is_free(path), isinstance(text, Text)
        if path[:3] == ROLES_PATH and not text.strip():  # it must not become the empty prefix
            return text
        if is_variable or not is_free:
            text = _CARRIAGE_RETURN.sub("", text)
        if is_verbatim(path, text) and _STRAY_SPACE.search(text):
            self._warn(path, "a no-break space (U+00A0) beside the value counts as part of it; remove it on all nodes")
        if is_secret_key(name) and is_free:  # others may have the same secret with its line feed
            return text
        if is_variable or not is_free:
            text = text.rstrip("\n")
        origin = self._origins.get(path)
        if origin is not None and origin.layer == Layer.ENVIRONMENT:
            if not is_free:
                text = _unquoted(text)
            elif name in _SHARED_TEXTS and text != _unquoted(text):
                self._warn(
                    path, f"the quotes or spaces in {text!r} count as part of the value; remove them on all nodes"
                )
        if is_free and (variable := _UNEXPANDED.fullmatch(text)):
            self._warn(path, f"{text} is used as it is written; for the variable, write ${{{variable['name']}}}")
        return text

    def _path(self, written: str, path: Path) -> str:
        unset: list[str] = []
        if isinstance(written, Text) and " # " in written and not os.path.lexists(written):
            message = "expected a path, got one with a comment: an environment file has comments on lines of their own"
            self._refuse(path, message)

        def replace(variable: re.Match[str]) -> str:
            name = variable["name"]
            if name not in self._env and (variable.start() == 0 or (name.isupper() and len(name) > 1)):
                unset.append(name)
            return self._env.get(name, variable[0]).rstrip("\r\n")

        text = written.replace("\r", "")
        if isinstance(written, Text):
            text = _unquoted(text)
        elif text != _unquoted(text) or _STRAY_SPACE.search(text):
            cause = "a no-break space (U+00A0)" if NO_BREAK_SPACE in text else "a space or a quote"
            remedy = _RENAME_FIRST if os.path.lexists(written) else "remove it"
            self._warn(path, f"{cause} in {text!r} counts as part of the path; {remedy}")
        text = _VARIABLE.sub(replace, text)
        first, slash, rest = text.partition("/")
        if first == "~" and self._env.get("HOME"):
            text = self._env["HOME"].rstrip("/") + slash + rest or "/"
        elif first.startswith("~"):
            text = os.path.expanduser(text)
        # Such a path would be relative to the working directory. A plugin may have variables of its own.
        needed = [name for name in unset if text.startswith(f"${name}") and path[0] not in _FREE_SECTIONS]
        if (text != written or needed) and os.path.lexists(written):
            self._refuse(path, literal_path_exists(written, None if needed else text))
            return written
        for name in unset:
            message = f"environment variable {name} is not set"
            if name in needed:
                self._refuse(path, f"{message}; set it, or write the path in full")
            else:
                remedy = _RENAME_FIRST if os.path.lexists(text) else "set it, or write the path in full"
                self._warn(path, f"{message}, so ${name} stays in the path; {remedy}")
        return text

    def _refuse(self, path: Path, message: str) -> None:
        self.problems.append(problem_at(path, message, self._origins))

    def _warn(self, path: Path, message: str) -> None:
        self.warnings.append(problem_at(path, message, self._origins))


def literal_path_exists(literal: str, meant: str | None) -> str:
    """Return the error about a path that exists under its literal name. `meant` is None if a variable is unset."""
    target = "a path without $, and write that here" if meant is None else f"{meant!r} itself, as `mv -T` does"
    found = f"{os.path.abspath(literal)!r} exists under that very name, and may hold this node's data"
    return f"{found}, but the key does not mean it; move it to {target}, or rename it if you do not need it"


def _unquoted(text: str) -> str:
    quoted = _QUOTED.fullmatch(text)
    if quoted is not None:
        return quoted[quoted.lastindex or 0]
    return text.strip()
