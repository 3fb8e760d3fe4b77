"""Reads signatures and annotations that may use a name which is imported only under `TYPE_CHECKING`.

Since Python 3.14, such an annotation needs no quotes, and `inspect` raises `NameError` for it by default (PEP 649).
"""

import inspect
import sys
from collections.abc import Callable
from typing import Any

_OPTIONS: dict[str, Any] = {}
if sys.version_info >= (3, 14):
    from annotationlib import Format

    _OPTIONS["annotation_format"] = Format.FORWARDREF


def signature_of(function: Callable[..., object], *, follow_wrapped: bool = True) -> inspect.Signature:
    """As `inspect.signature`, with a `ForwardRef` for each undefined name."""
    return inspect.signature(function, follow_wrapped=follow_wrapped, **_OPTIONS)


def annotations_of(owner: Any) -> dict[str, Any]:
    """Return the own annotations of a class or a function, with a `ForwardRef` for each undefined name."""
    if sys.version_info >= (3, 14):
        return inspect.get_annotations(owner, format=Format.FORWARDREF)
    return inspect.get_annotations(owner)
