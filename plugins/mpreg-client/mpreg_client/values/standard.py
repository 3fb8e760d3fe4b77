"""Classes of the standard library that msgspec lacks. They have pydantic's JSON, unless a program registers hooks.

They are known by name, so that no module is imported for them.
"""

import re
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Iterable
from numbers import Number
from typing import Any, get_args

from mpreg_client.values.annotations import by_type, class_of
from mpreg_client.values.hooks import Hooks

_AS_TEXT = {
    "builtins": ("complex",),
    "fractions": ("Fraction",),
    "ipaddress": ("IPv4Address", "IPv6Address", "IPv4Network", "IPv6Network"),
    "pathlib": ("PurePath",),
    "pydantic_core": ("Url", "MultiHostUrl"),  # pydantic's URLs before 2.10
    "zoneinfo": ("ZoneInfo",),
}
_HUGE_EXPONENT = re.compile(r"e[-+]?[\d_]{4}", re.IGNORECASE)


@by_type
def standard_hooks(kind: Any) -> Hooks | None:
    """Return the hooks of such a type, or None for any other."""
    cls, (first, second, *_) = class_of(kind), (*get_args(kind), Any, Any)
    rows, mapping = list.__class_getitem__(first), dict.__class_getitem__((first, int if cls is Counter else second))
    if cls in (deque, Iterable):
        return Hooks(list, lambda kind, items: deque(items) if cls is deque else items, rows)
    if cls in (OrderedDict, Counter):
        return Hooks(dict, lambda kind, items: cls(items), mapping)
    if cls is defaultdict:
        factory = class_of(second) if class_of(second) in (list, dict, set, int, float, str) else None
        return Hooks(dict, lambda kind, items: defaultdict(factory, items), mapping)
    if cls is re.Pattern and first is not bytes:
        return Hooks(_pattern_text, lambda kind, text: re.compile(text), str)
    if any(it.__name__ in _AS_TEXT.get(it.__module__.partition(".")[0], ()) for it in getattr(cls, "__mro__", ())):
        return Hooks(_text, _parsed, str | int | float if issubclass(cls, Number) else str)
    return None


def _text(value: object) -> str:
    return str(value).strip("()") if isinstance(value, complex) else str(value)


def _parsed(kind: Any, data: str | float) -> Any:
    if issubclass(kind, Number) and _HUGE_EXPONENT.search(str(data)):  # a `Fraction` would compute all its digits
        raise ValueError(f"expected an exponent of at most three digits, got {data!r:.80}")
    return kind(data)


def _pattern_text(pattern: re.Pattern[Any]) -> str:
    if not isinstance(text := pattern.pattern, str) or re.compile(text).flags != pattern.flags:
        raise ValueError(f"expected a pattern of text with inline flags, such as `(?i)`, got {pattern!r:.80}")
    return text
