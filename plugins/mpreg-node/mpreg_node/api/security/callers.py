"""The callers of this node whose certificates or tokens are about to end. Nothing renews those."""

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from mpreg_core.api.identity import Identity
from mpreg_core.units import MS_PER_S

CALLERS_MAX = 1_000
"""Callers that are remembered. The warning names only a few, so a further one waits until these are renewed."""

IDLE_MS = 3_600 * MS_PER_S
"""A caller that has not come for this long is forgotten."""

REPLACED_MS = 60 * MS_PER_S
"""It is forgotten after this long if it has come with a newer credential. Its replicas may still have the old one."""


class Ending(NamedTuple):
    """`credential` is in words. `seen_ms` is when the caller last used it."""

    ends_ms: int
    subject: str
    credential: str
    seen_ms: int
    is_replaced: bool = False

    @property
    def forgotten_ms(self) -> int:
        return min(self.ends_ms, self.seen_ms + (REPLACED_MS if self.is_replaced else IDLE_MS))


class ExpiringCallers:
    """Times are Unix milliseconds. The time of the last `review` counts as now, so that `note` reads no clock."""

    def __init__(self) -> None:
        self._now_ms = 0
        self._secrets: Mapping[str, int] = {}
        self._ending: dict[tuple[str, bool], Ending] = {}

    def note(self, caller: Identity) -> None:
        """A caller has come."""
        key, ends_ms = (caller.subject, caller.is_token), self._secrets.get(caller.secret_id, caller.expires_ms)
        if ends_ms < caller.expires_ms:
            credential = "token of an old secret"
        elif 0 < caller.overdue_ms <= self._now_ms:
            ends_ms, credential = caller.expires_ms, "token" if caller.is_token else "certificate"
        else:
            if key in self._ending:
                self._ending[key] = self._ending[key]._replace(is_replaced=True)
            return
        if len(self._ending) < CALLERS_MAX or key in self._ending:
            self._ending[key] = Ending(ends_ms, caller.subject, credential, self._now_ms)

    def review(self, connected: Iterable[Identity], secrets: Mapping[str, int], now_ms: int) -> list[Ending]:
        """Return the callers to warn of, the most urgent first. `secrets` has the end of each retired token secret."""
        self._now_ms, self._secrets = now_ms, secrets
        for caller in connected:
            self.note(caller)
        self._ending = {key: it for key, it in self._ending.items() if now_ms < it.forgotten_ms}
        return sorted(self._ending.values())
