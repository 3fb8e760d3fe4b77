"""Configuration that was written for release 0.1.0: names of its distributions, and its reading of variables."""

import re
import warnings
from collections.abc import Mapping

MERGED_DISTRIBUTIONS = {
    "mpreg-backup": "backup",
    "mpreg-locks": "locks",
    "mpreg-operations": "operations",
    "mpreg-swap": "swap",
}
"""Distribution of release 0.1.0 -> the entry point of mpreg-node that replaces it."""

_FLAT = re.compile(r"\$\{(?P<name>[A-Za-z_][A-Za-z0-9_]*)(?::-(?P<default>[^}]*))?\}")
"""A reference as release 0.1.0 has read it: the first brace ends it."""


def merged_into(distribution: str) -> str:
    """Return the plugin of the node that replaces a distribution of release 0.1.0, and warn."""
    warnings.warn(merge_notice(distribution), DeprecationWarning, stacklevel=2)
    return MERGED_DISTRIBUTIONS[distribution]


def merge_notice(distribution: str) -> str:
    """Return the warning about a distribution of release 0.1.0."""
    plugin = MERGED_DISTRIBUTIONS[distribution]
    return f"the distribution {distribution} is deprecated; it is now the plugin {plugin} of mpreg-node"


def expand_flat(text: str, env: Mapping[str, str]) -> str | None:
    """Expand variables without nesting, as release 0.1.0 did. Return None if one is unset and has no default."""
    if any(each["default"] is None and each["name"] not in env for each in _FLAT.finditer(text)):
        return None
    return _FLAT.sub(lambda each: env.get(each["name"]) or each["default"] or "", text)
