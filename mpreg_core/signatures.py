"""Reads signatures and annotations that may use a name which is imported only under `TYPE_CHECKING`.

Such an annotation needs no quotes, and `inspect` raises `NameError` for it by default (PEP 649). If the name is that
of a lazy import which fails, it raises `ImportError` (PEP 810).
"""

import inspect
from annotationlib import Format
from collections.abc import Callable
from typing import Any

NOT_DEFINED = (NameError, ImportError)
"""The errors of an annotation with a name that has no value."""


def signature_of(function: Callable[..., object], *, follow_wrapped: bool = True) -> inspect.Signature:
    """As `inspect.signature`, with a `ForwardRef` for each undefined name."""
    return inspect.signature(function, follow_wrapped=follow_wrapped, annotation_format=Format.FORWARDREF)


def annotations_of(owner: Any) -> dict[str, Any]:
    """Return the own annotations of a class or a function, with a `ForwardRef` for each undefined name."""
    return inspect.get_annotations(owner, format=Format.FORWARDREF)
