"""The query parameter `filter`: Consul's boolean expressions over the entries of an answer.

    expression = term {"or" term}        term = factor {"and" factor}
    factor     = "not" factor | "(" expression ")" | VALUE ["not"] "in" SELECTOR | SELECTOR "is" ["not"] "empty"
               | SELECTOR ("==" | "!=" | ["not"] "contains" | ["not"] "matches") VALUE

A selector that passes through a list holds if it does for any element. A key that a map lacks is empty, and equals,
contains and matches nothing.
"""

import re
from collections.abc import Callable, Iterator
from functools import cache
from time import thread_time_ns
from typing import Any, NamedTuple

import re2

from mpreg_consul.inputs import BOOLEANS
from mpreg_consul.shapes import ANY_KEY, Shape
from mpreg_core import InvalidInputError

CHARACTERS_MAX, DEPTH_MAX = 4096, 32
STEPS_MAX, STEPS_PER_FIELD = 1_000_000, 2
"""The work for one answer, during which the node does nothing else. A step takes about `NS_PER_STEP`."""

NS_PER_STEP, INSTRUCTIONS_PER_STEP = 250, 64
"""RE2's work is charged by its CPU time. It cannot be interrupted, so a search must also fit at its worst, in which
each instruction sees each character."""

PATTERN_BYTES_MAX = 128 * 1024
"""The memory of one compiled regular expression. The time to compile one can grow with the square of its size."""

_STRING = r'"(?:[^"\\]|\\.)*+"|`[^`]*+`'
_PART = re.compile(rf"\.?([\w/]++)|\[\s*+({_STRING})\s*+\]", re.ASCII)
_TOKEN = re.compile(
    rf"(?P<name>[A-Za-z](?:{_PART.pattern})*)|(?P<string>{_STRING})|(?P<number>-?[0-9]++(?:\.[0-9]+)?+(?![\w.]))"
    r"|(?P<sign>[()]|[=!]=)|(?P<other>\S.*)",
    re.ASCII | re.DOTALL,
)
_ESCAPE = re.compile(rb'\\(?:([abfnrtv\\"]|x[0-9a-fA-F]{2}|[0-3][0-7]{2})|u[0-9a-fA-F]{4}|U[0-9a-fA-F]{8})?')

Test = Callable[[Any], bool]


class _Token(NamedTuple):
    kind: str
    text: str
    at: int

    def error(self, expected: str) -> InvalidInputError:
        got = f"{self.text!r:.60}" if self.text else "the end"
        return InvalidInputError(f"position {self.at + 1}: expected {expected}, got {got}", where="filter")


def parse_filter(text: str, shape: Shape) -> Test:
    """Return the test for the entries of one answer. This and the test raise `InvalidInputError`."""
    if len(text) > CHARACTERS_MAX:
        raise _Token("", text[CHARACTERS_MAX:], CHARACTERS_MAX).error(f"the end after {CHARACTERS_MAX} characters")
    return _Parser(text, shape).whole() if text else lambda _: True


class _Parser:
    def __init__(self, text: str, shape: Shape) -> None:
        self._tokens = (_Token(it.lastgroup or "", it[0], it.start()) for it in _TOKEN.finditer(text))
        self._end = _Token("end", "", len(text))
        self._next = next(self._tokens, self._end)
        self._shape = shape
        self._steps = 0

    def whole(self) -> Test:
        test = self._expression(0)
        if self._next is not self._end:
            raise self._next.error("'and', 'or' or the end")
        return test

    def _advance(self) -> _Token:
        token, self._next = self._next, next(self._tokens, self._end)
        return token

    def _take(self, text: str) -> bool:
        return self._next.text == text and bool(self._advance())

    def _expect(self, *texts: str) -> _Token:
        if self._next.text not in texts:
            raise self._next.error(" or ".join(map(repr, texts)))
        return self._advance()

    def _operand(self) -> _Token:
        if self._next.kind not in ("name", "string", "number"):
            raise self._next.error("a selector, a number or a quoted string")
        return self._advance()

    def _charge(self, token: _Token, steps: int) -> None:
        self._steps += steps
        if self._steps > STEPS_MAX:
            raise token.error(f"a simpler filter, of at most {STEPS_MAX} steps for this answer")

    def _expression(self, depth: int) -> Test:
        first, terms = self._next, [[self._factor(depth)]]
        while self._next.text in ("and", "or"):
            if self._advance().text == "or":
                terms.append([])
            terms[-1].append(self._factor(depth))

        def test(entry: Any) -> bool:
            self._charge(first, STEPS_PER_FIELD * (len(terms) + 1))
            return any(all(factor(entry) for factor in term) for term in terms)

        return test

    def _factor(self, depth: int) -> Test:
        if depth > DEPTH_MAX:
            raise self._next.error(f"at most {DEPTH_MAX} nested parentheses")
        is_negated = False
        while self._take("not"):
            is_negated = not is_negated
        if self._take("("):
            test = self._expression(depth + 1)
            self._expect(")")
        else:
            test = self._comparison()
        return (lambda entry: not test(entry)) if is_negated else test

    def _comparison(self) -> Test:
        selector, is_negated = self._operand(), self._take("not")
        operator = self._expect(*(() if is_negated else ("==", "!=", "is")), "in", "contains", "matches")
        if operator.text == "is":
            is_negated, value = self._take("not"), self._expect("empty")
        else:
            is_negated, value = is_negated or operator.text == "!=", self._operand()
        if operator.text == "in":
            selector, value = value, selector
        path = list(self._path(selector))
        holds, if_missing = self._operation(operator, path[-1][1], value), operator.text == "is"

        def test(found: Any, start: int = 0) -> bool:
            self._charge(selector, STEPS_PER_FIELD * (len(path) - start))
            for at, (key, shape, is_of_map) in enumerate(path[start:], start):
                if isinstance(found, list):
                    return any(test(each, at) for each in found)
                if (found := found.get(key)) is None:
                    if is_of_map:
                        return if_missing != is_negated
                    found = shape() if isinstance(shape, type) else type(shape)()
            return holds(found) != is_negated

        return test

    def _path(self, selector: _Token) -> Iterator[tuple[str, Shape, bool]]:
        """Yield each key of a selector, the shape of its value, and whether it is a key of a map."""
        if selector.kind != "name":
            raise selector.error("a selector")
        shape = self._shape
        for part in _PART.finditer(selector.text):
            token = _Token("name" if part[1] else "string", part[1] or part[2], selector.at + part.start())
            key, fields = _text(token), shape[0] if isinstance(shape, list) else shape
            if not isinstance(fields, dict):
                raise token.error("an operator")
            if key not in fields and ANY_KEY not in fields:
                raise token.error(f"one of the fields {', '.join(sorted(fields))}")
            shape = fields.get(key) or fields[ANY_KEY]
            yield key, shape, ANY_KEY in fields

    def _operation(self, operator: _Token, shape: Shape, value: _Token) -> Test:
        text, has_strings = _text(value), shape in (str, [str]) or (isinstance(shape, dict) and ANY_KEY in shape)

        def contains(found: Any) -> bool:
            self._charge(value, len(found) // 8)
            return text in found

        match operator.text:
            case "==" | "!=" if isinstance(shape, type):
                wanted = _scalar(value, shape)
                return lambda found: bool(found == wanted)
            case "is" if has_strings or isinstance(shape, list):
                return lambda found: not found
            case "in" | "contains" if has_strings:
                return contains
            case "matches" if shape is str:
                return self._matcher(value)
        raise operator.error("an operator for the type of the selected field")

    def _matcher(self, value: _Token) -> Test:
        """Compile with RE2, whose syntax Consul has. Python's `re` backtracks, so `(a+)+$` would stop the node."""
        options = re2.Options()
        options.max_mem, options.never_capture, options.log_errors = PATTERN_BYTES_MAX, True, False
        began_ns = thread_time_ns()
        try:
            pattern = re2.compile(_text(value).encode(), options)
        except re2.error as error:
            reason = error.args[0].decode(errors="replace")
            raise value.error(f"a regular expression in RE2's syntax ({reason:.60})") from None
        self._charge(value, (thread_time_ns() - began_ns) // NS_PER_STEP)

        @cache
        def matches(found: str) -> bool:
            worst = len(found) * pattern.programsize // INSTRUCTIONS_PER_STEP
            self._charge(value, worst)
            began_ns = thread_time_ns()
            is_match = pattern.search(found.encode()) is not None
            self._charge(value, (thread_time_ns() - began_ns) // NS_PER_STEP - worst)
            return is_match

        return matches


def _text(token: _Token) -> str:
    if token.kind != "string":
        return token.text
    inner = token.text[1:-1]
    try:
        return inner if token.text[0] == "`" else _ESCAPE.sub(_unescaped, inner.encode()).decode()
    except UnicodeError:
        raise token.error("valid escapes, or a raw string in backticks") from None


def _unescaped(escape: re.Match[bytes]) -> bytes:
    """An escape of Go is a byte or a code point. Of an unknown one, only the backslash matches, and fails to decode."""
    return escape[0].decode("unicode_escape").encode("latin-1" if escape[1] else "utf-8")


def _scalar(token: _Token, kind: type) -> str | int | bool:
    text = _text(token)
    if kind is str:
        return text
    if kind is int and re.fullmatch(r"-?[0-9]{1,19}", text):
        return int(text)
    if kind is bool and text and text.lower() in BOOLEANS:
        return BOOLEANS[text.lower()]
    raise token.error("an integer" if kind is int else "true or false")
