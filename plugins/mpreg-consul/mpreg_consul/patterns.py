"""Regular expressions in RE2's syntax, for `matches` in a filter.

Python's `re` backtracks and cannot be interrupted, so `(a+)+$` would stop the node. This is Thompson's construction,
whose sets of states are cached as a DFA. A search is linear in its text, and all work is charged to the caller.
"""

import re
import unicodedata
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import reduce

DEPTH_MAX, REPEAT_MAX = 32, 1000
STEPS_PER_STATE = 20
"""The cost of building a state. One step is one character of a text."""

_CLASSES = {
    "alnum": "09AZaz", "alpha": "AZaz", "ascii": "\0\x7f", "blank": "\t\t  ", "cntrl": "\0\x1f\x7f\x7f", "digit": "09",
    "graph": "!~", "lower": "az", "print": " ~", "punct": "!/:@[`{~", "space": "\t\r  ", "upper": "AZ",
    "word": "09AZaz__", "xdigit": "09AFaf", "d": "09", "s": "\t\n\f\r  ", "w": "09AZaz__",
}  # fmt: skip
"""The first and the last character of each range."""

_CONTROLS = dict(zip("afnrtv", "\a\f\n\r\t\v", strict=True))
_KINDS = {"\n": "\n"} | {it: "w" for it in map(chr, range(128)) if it.isalnum() or it == "_"}
_ANCHORS: dict[str, Callable[[str, str], bool]] = {
    "\\A": lambda before, _: not before,
    "\\z": lambda _, after: not after,
    "^": lambda before, _: before in ("", "\n"),
    "$": lambda _, after: after in ("", "\n"),
    "\\b": lambda before, after: (before == "w") != (after == "w"),
    "\\B": lambda before, after: (before == "w") == (after == "w"),
}
"""Tests of the `_KINDS` of the characters around a position. Beyond the text, the kind is empty."""

_CATEGORY = "C[cfos]?|L[lmotu]?|M[cen]?|N[dlo]?|P[cdefios]?|S[ckmo]?|Z[lps]?"
_REPEAT = r"(?:([*+?])|\{([0-9]{1,9})(,([0-9]{0,9}))?\})\??"


@dataclass(slots=True, eq=False)
class _State:
    """A state of the NFA. It reads a character if it has `takes`. The final one has no `next`."""

    next: list[_State] = field(default_factory=list)
    takes: Callable[[str], bool] | None = None
    anchor: Callable[[str, str], bool] | None = None
    steps: int = 4


_Fragment = Callable[[_State], _State]
"""Builds the states of an expression in front of a state, and returns the first."""

_Position = tuple[frozenset[_State], str]
"""A state of the DFA: states of the NFA, and the kind of the last character."""


class Pattern:
    """A compiled expression. Raises `ValueError` for an invalid one. `charge` gets steps, and raises to stop."""

    def __init__(self, source: str, charge: Callable[[int], None]) -> None:
        self._charge = charge
        self._start = _Parser(source, charge).whole()(_State())
        self._moves: dict[tuple[_Position, str], _Position | None] = {}
        self._positions: dict[_Position, _Position] = {}  # interned, so that a lookup compares no sets
        self._found: dict[str, bool] = {}

    def search(self, text: str) -> bool:
        """True if any part of the text matches."""
        if text not in self._found:
            self._charge(len(text) + 1)
            self._found[text] = self._scan(text)
        return self._found[text]

    def _scan(self, text: str) -> bool:
        position: _Position = (frozenset(), "")
        for character in (*text, ""):
            try:
                following = self._moves[position, character]
            except KeyError:
                following = self._moves[position, character] = self._move(position, character)
            if following is None:
                return True
            position = following
        return False

    def _move(self, position: _Position, character: str) -> _Position | None:
        """Return the position after a character, or None if a match ends before it."""
        (states, before), after = position, character and _KINDS.get(character, " ")
        pending, seen, reached = [self._start, *states], set[_State](), set[_State]()
        while pending:
            state = pending.pop()
            self._charge(state.steps)
            if state in seen:
                continue
            seen.add(state)
            if not state.next:
                return None
            if state.takes is not None:
                reached.update(state.next if character and state.takes(character) else ())
            elif state.anchor is None or state.anchor(before, after):
                pending += state.next
        following = frozenset(reached), after
        return self._positions.setdefault(following, following)


class _Parser:
    def __init__(self, source: str, charge: Callable[[int], None]) -> None:
        self._source = source
        self._charge = charge
        self._at = 0
        self._flags = frozenset[str]()

    def whole(self) -> _Fragment:
        fragment = self._alternatives(0)
        if self._at < len(self._source):
            raise ValueError("a '(' for each ')'")
        return fragment

    def _take(self, syntax: str) -> re.Match[str] | None:
        if found := re.compile(syntax, re.DOTALL).match(self._source, self._at):
            self._at = found.end()
        return found

    def _build(self, parts: list[_Fragment], end: _State) -> _State:
        self._charge(STEPS_PER_STATE * (len(parts) + 1))
        return reduce(lambda state, part: part(state), reversed(parts), end)

    def _alternatives(self, depth: int) -> _Fragment:
        if depth > DEPTH_MAX:
            raise ValueError(f"at most {DEPTH_MAX} nested groups")
        branches: list[list[_Fragment]] = [[]]
        while not self._take(r"(?=\))|\Z"):
            if self._take(r"\|"):
                branches.append([])
            elif flags := self._take(r"\(\?([imsU]*)(?:-([imsU]+))?\)"):
                self._set_flags(flags)
            else:
                branches[-1].append(self._repeated(self._atom(depth)))
        return lambda end: _State([self._build(branch, end) for branch in branches])

    def _set_flags(self, found: re.Match[str]) -> None:
        self._flags = self._flags.union(found[1] or "").difference(found[2] or "")

    def _repeated(self, atom: _Fragment) -> _Fragment:
        if not (found := self._take(_REPEAT)):
            return atom
        is_open = found[1] in ("*", "+") or found[3] == ","
        least = int(found[2] or found[1] == "+")
        most = int(found[4] or found[1] == "?" or least)
        if not least <= most <= REPEAT_MAX:
            raise ValueError(f"ascending repeat counts of at most {REPEAT_MAX}")

        def loop(end: _State) -> _State:
            state = _State([end])
            state.next.append(atom(state))
            return state

        def build(end: _State) -> _State:
            optional: list[_Fragment] = [lambda rest: _State([atom(rest), end])] * (most - least)
            return self._build([atom] * least + ([loop] if is_open else optional), end)

        return build

    def _atom(self, depth: int) -> _Fragment:
        if self._take(_REPEAT):
            raise ValueError("something to repeat")
        if group := self._take(r"\((?:\?P?<\w+>|\?([imsU]*)(?:-([imsU]+))?:)?"):
            outer = self._flags
            self._set_flags(group)
            fragment, self._flags = self._alternatives(depth + 1), outer
            if not self._take(r"\)"):
                raise ValueError("a ')' for each '('")
            return fragment
        if found := self._take(r"[$^]|\\[AzbB]"):
            name = found[0] if "m" in self._flags else {"^": "\\A", "$": "\\z"}.get(found[0], found[0])
            return lambda end: _State([end], anchor=_ANCHORS[name])
        if self._take(r"\."):
            return self._one_of([] if "s" in self._flags else [_within("\n\n")], is_negated=True)
        if opening := self._take(r"\[(\^)?"):
            members = [self._member()]
            while not self._take(r"\]"):
                members.append(self._member())
            return self._one_of(members, is_negated=bool(opening[1]))
        return self._one_of([self._class() or _within(self._character() * 2)], is_negated=False)

    def _one_of(self, members: list[Callable[[str], bool]], *, is_negated: bool) -> _Fragment:
        ignores_case = "i" in self._flags

        def takes(character: str) -> bool:
            other = character.swapcase()
            forms = (character, other) if ignores_case and len(other) == 1 else (character,)
            return any(has(form) for has in members for form in forms) != is_negated

        return lambda end: _State([end], takes, steps=8 + 8 * len(members))

    def _member(self) -> Callable[[str], bool]:
        if named := self._take(r"\[:(\^)?([a-z]{2,9}):\]"):
            if named[2] not in _CLASSES:
                raise ValueError("a class such as [:alpha:]")
            return _within(_CLASSES[named[2]], is_negated=bool(named[1]))
        if found := self._class():
            return found
        first = self._character()
        last = self._character() if self._take(r"-(?!\])") else first
        if last < first:
            raise ValueError("ascending ranges")
        return _within(first + last)

    def _class(self) -> Callable[[str], bool] | None:
        if found := self._take(r"\\([dswDSW])"):
            return _within(_CLASSES[found[1].lower()], is_negated=found[1].isupper())
        if found := self._take(rf"\\([pP])(?:([CLMNPSZ])|\{{(\^)?({_CATEGORY})\}})"):
            category, is_wanted = found[2] or found[4], (found[1] == "p") != bool(found[3])
            return lambda it: unicodedata.category(it).startswith(category) == is_wanted
        return None

    def _character(self) -> str:
        if found := self._take(r"\\x(?:([0-9a-fA-F]{2})|\{((?:10|[0-9a-fA-F])?[0-9a-fA-F]{1,4})\})"):
            return chr(int(found[1] or found[2], 16))
        if found := self._take(r"([^\\])|\\([afnrtv]|[^0-9A-Za-z])"):
            return found[1] or _CONTROLS.get(found[2], found[2])
        raise ValueError("known escapes" if self._at < len(self._source) else "a ']' for each '['")


def _within(bounds: str, *, is_negated: bool = False) -> Callable[[str], bool]:
    ranges = list(zip(bounds[::2], bounds[1::2], strict=True))
    return lambda it: any(first <= it <= last for first, last in ranges) != is_negated
