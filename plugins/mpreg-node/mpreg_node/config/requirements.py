"""Parses `plugins.require`: a distribution, its versions, and optionally the hash of its files.

`mpreg-consensus-raft>=1.2,<2 sha256:...`: the first part is as PEP 508 and PEP 440 have it.
"""

import re
from typing import TYPE_CHECKING, NamedTuple

from mpreg_core.errors import ConfigError

if TYPE_CHECKING:
    from packaging.specifiers import SpecifierSet

_HASH = re.compile(r"(.*?)\s+(sha256:[0-9a-f]{64})", re.DOTALL)


class Required(NamedTuple):
    """A parsed requirement: the original `text`, the name, the allowed versions, and the file hash or None."""

    text: str
    name: str
    specifier: SpecifierSet
    files: str | None


def parse_requirement(text: str) -> Required:
    """Read a requirement of a distribution's name, versions and hash. Raises `ConfigError`."""
    from packaging.requirements import InvalidRequirement, Requirement  # few configurations require a plugin

    hashed = _HASH.fullmatch(text)
    try:
        requirement = Requirement(hashed[1] if hashed else text)
    except InvalidRequirement:
        requirement = None
    if requirement is None or requirement.extras or requirement.url or requirement.marker:
        example = "'mpreg-consensus-raft>=1.2,<2', perhaps with a hash as `mpreg plugins list --no-import` prints it"
        raise ConfigError(f"expected a distribution and versions, such as {example}, got {text!r}")
    return Required(text, normalised(requirement.name), requirement.specifier, hashed[2] if hashed else None)


def normalised(name: str) -> str:
    """A distribution's name as PEP 503 compares it. Every node asks, and `packaging` takes long to import."""
    return re.sub(r"[-_.]+", "-", name).lower()
