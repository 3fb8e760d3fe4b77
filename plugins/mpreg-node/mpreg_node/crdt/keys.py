"""Names of replicated keys: the user's key, qualified by its scope and domain."""

from collections.abc import Mapping
from typing import get_args

from msgspec import Struct

from mpreg_core.api.state import Scope
from mpreg_core.errors import InvalidInputError
from mpreg_core.limits import KEY_BYTES_MAX, STATE_KEY_BYTES_MAX
from mpreg_core.names import pool_id

SCOPES: tuple[Scope, ...] = get_args(Scope)


class FullKey(Struct, frozen=True, order=True, gc=False):
    """`path` is `<domain>/<key>`. A domain is one pool, one region, or the federation, whose name is empty."""

    scope: Scope
    path: str

    @property
    def domain(self) -> str:
        """The pool or region that the scope resolved to; empty for the federation."""
        return self.path.partition("/")[0]

    @property
    def key(self) -> str:
        """The key as its user wrote it."""
        return self.path.partition("/")[2]

    @property
    def pool(self) -> str:
        """The pool whose consensus engine decides the domain's keys. Responses name the domain by it."""
        if self.scope == "pool":
            return self.path.partition("/")[0]
        return pool_id("regional", self.domain) if self.scope == "region" else pool_id("global", "")

    def is_within(self, beginnings: Mapping[Scope, str]) -> bool:
        """Return True if the path has the prefix that `beginnings` gives for its scope."""
        beginning = beginnings.get(self.scope)
        return beginning is not None and self.path.startswith(beginning)


def full_key(scope: Scope, domain: str, key: str) -> FullKey:
    """A key in a domain."""
    return FullKey(scope, f"{domain}/{key}")


def read_path(scope: Scope, path: str) -> FullKey:
    """Parse an untrusted path. Raises `ValueError`."""
    if "/" not in path or len(path.encode()) > KEY_BYTES_MAX:
        raise ValueError(f"expected a domain, '/' and a key in at most {KEY_BYTES_MAX} bytes, got {path!r:.80}")
    return FullKey(scope, path)


def check_key(key: str) -> None:
    """Raises `InvalidInputError` for a user's key that is empty, too long or no Unicode."""
    try:
        size = len(key.encode())
    except AttributeError:
        raise InvalidInputError(f"expected a key as a string, got {key!r:.80}") from None
    except UnicodeEncodeError:
        raise InvalidInputError(f"expected a key in Unicode without lone surrogates, got {key!r:.80}") from None
    if not 1 <= size <= STATE_KEY_BYTES_MAX:
        raise InvalidInputError(f"expected a key of 1 to {STATE_KEY_BYTES_MAX} bytes, got {size}", where=key[:80])
