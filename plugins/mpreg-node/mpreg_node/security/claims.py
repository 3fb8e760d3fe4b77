"""Finds the role names in the claims of a token."""

from collections.abc import Mapping, Sequence
from typing import Any

_WITH_SPACES = ("scope", "scp")
"""Claims that are a list in one text (RFC 8693, section 4.2)."""


def role_names(claims: Mapping[str, Any], paths: Sequence[str]) -> list[str]:
    """Return the names in the claims at `paths`. Without paths, those in `roles`, else those in `role`."""
    names: list[str] = []
    for path in paths or ["roles" if "roles" in claims else "role"]:
        value = _claim(claims, path)
        if path in _WITH_SPACES and isinstance(value, str):
            value = value.split()
        names += [name for name in (value if isinstance(value, list) else [value]) if isinstance(name, str)]
    return names


def _claim(claims: Mapping[str, Any], path: str) -> object:
    """Return the claim at a path with dots, or None. A name may itself have dots: `https://example.com/roles`."""
    if path in claims:
        return claims[path]
    for name, inner in claims.items():
        if isinstance(inner, dict) and path.startswith(f"{name}."):
            found = _claim(inner, path[len(name) + 1 :])
            if found is not None:
                return found
    return None
