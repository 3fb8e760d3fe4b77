"""Hub selection: the client dials all its hubs at once, and takes the first one that welcomes it."""

import random
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import count
from ssl import SSLContext

import anyio
from anyio.abc import TaskGroup

from mpreg_client.connection.link import MAYBE_REVOKED, MAYBE_TLS, BrokenLinkError, Link
from mpreg_client.connection.reloading import files_of
from mpreg_client.connection.remedies import invalid_period
from mpreg_core.backoff import Backoff
from mpreg_core.errors import ConfigError, MpregError, UnauthenticatedError, UnavailableError, in_words
from mpreg_core.names import Endpoint, is_id

RECONNECT_S = Backoff(0.05, 5.0)


class HubSelector:
    """Dials `hubs`, each `host:routing_port`. Raises `ConfigError` for an invalid address.

    `refusal` is the latest refusal of a hub, until one accepts. `refused_for_good` is true if all hubs refused with an
    error that a retry cannot fix. `trouble` says why the latest connection failed. `has_choice` is true if there are
    several hubs.
    """

    def __init__(
        self, hubs: Sequence[str], name: str, federation: str, token: Callable[[], str], tls: SSLContext | None
    ) -> None:
        if not is_id(name):
            raise ConfigError(f"expected a name of 1 to 63 letters, digits, '.', '_' and '-', got {name!r:.80}")
        if tls is not None and (not isinstance(tls, SSLContext) or tls.check_hostname):
            got = "another one" if isinstance(tls, SSLContext) else f"{tls!r:.80}"
            raise ConfigError(f"expected a context that `mpreg_client.tls_context` made, got {got}", where="tls")
        self._addresses = [_address(hub) for hub in hubs]
        if not self._addresses:
            raise ConfigError("expected at least one hub, as host:routing_port: pass it, or set MPREG_HUBS")
        self._name, self._federation, self._token, self._tls = name, federation, token, tls
        self.has_choice = len(self._addresses) > 1
        self.has_tls = tls is not None
        self.refusal: MpregError | None = None
        self.refused_for_good = False
        self.trouble = ""

    @property
    def addresses(self) -> Sequence[tuple[str, int]]:
        """The host and port of each hub."""
        return self._addresses

    def why(self, timeout_s: float = 0.0) -> MpregError:
        """Return the error for a caller that waited this long for a hub. With 0, the hub was just lost, so TLS is not
        the cause.
        """
        if self.refusal is not None:
            return self.refusal
        hubs = ", ".join(str(Endpoint(host, port)) for host, port in self._addresses)
        trouble = self.trouble or "expected the routing_port of a hub that can be reached from here"
        if not timeout_s:
            trouble = trouble.removesuffix(MAYBE_TLS).removesuffix(MAYBE_REVOKED)
            return UnavailableError(f"no hub answers: {trouble}", where=hubs)
        return UnavailableError(f"no hub answers in {timeout_s:g} s: {trouble}", where=hubs)

    async def nearest(self, timeout_s: float) -> Link | None:
        """Return the link to the first hub that welcomes the client, or None if all fail, or the time is up.

        While one hub is silent, those that have failed are dialed again.
        """
        found: list[Link] = []
        refused: dict[int, MpregError] = {}  # by the position of the hub, the latest last
        silent = set(range(len(self._addresses)))
        try:
            token = self._fresh_token()
        except UnauthenticatedError as error:
            self.refusal = error
            return None

        async def dial(hub: int, tasks: TaskGroup) -> None:
            for failures in count(1):
                await attempt(hub)
                silent.discard(hub)
                if found or not silent:
                    tasks.cancel_scope.cancel()
                    return
                if hub in refused and not refused[hub].retryable:
                    return
                await anyio.sleep(RECONNECT_S.delay(failures) * random.uniform(0.5, 1.0))

        async def attempt(hub: int) -> None:
            host, port = self._addresses[hub]
            try:
                link = await Link.open(host, port, self._name, self._federation, token, self._tls)
            except MpregError as refusal:
                refused.pop(hub, None)
                refused[hub] = refusal
                return
            except BrokenLinkError as broken:
                self.trouble = str(broken) if len(self._addresses) == 1 else f"{Endpoint(host, port)}: {broken}"
                return
            if found:
                await link.close()
            else:
                found.append(link)

        try:
            with anyio.move_on_after(timeout_s):
                async with anyio.create_task_group() as tasks:
                    for hub in range(len(self._addresses)):
                        tasks.start_soon(dial, hub, tasks)
        except BaseException:  # cancelled, perhaps just when a hub had welcomed it
            for link in found:
                await link.close()
            raise
        refusals = list(refused.values())
        self.refusal = None if found else refusals[-1] if refusals else self.refusal
        is_locked_out = isinstance(self.refusal, UnauthenticatedError) and not refusals
        files = files_of(self._tls)
        if is_locked_out and files.cert and (problem := invalid_period(files.cert, files.ca)):
            self.refusal = UnauthenticatedError(problem)  # the hub that ended the session cannot name the file
        lasting = [refusal for refusal in refusals if not refusal.retryable]
        self.refused_for_good = len(lasting) == len(self._addresses)
        return found[0] if found else None

    async def welcomes(self, timeout_s: float) -> bool:
        """True if the first address accepts a new connection in time. That connection is closed again."""
        with anyio.move_on_after(timeout_s), suppress(MpregError, BrokenLinkError):
            link = await self.open(self._addresses[0])
            await link.close()
            return True
        return False

    async def open(self, address: tuple[str, int]) -> Link:
        """Return a link to one of the hubs. Raises `BrokenLinkError`, or the hub's refusal."""
        return await Link.open(*address, self._name, self._federation, self._fresh_token(), self._tls)

    async def shortcut(self, hub: str, at: Endpoint, federation: str, home: str) -> Link:
        """Return a link to the hub of a shortcut. Raises `BrokenLinkError`, or the hub's refusal."""
        return await Link.open(*at, self._name, federation, self._fresh_token(), self._tls, hub, home)

    def _fresh_token(self) -> str:
        try:
            token = self._token()
            if not isinstance(token, str):
                raise TypeError(f"expected a string, got {token!r:.80}")
        except Exception as error:  # user code; a file that is being replaced is there again at the next try
            raise UnauthenticatedError(f"cannot get a token: {in_words(error)}") from None
        return token


def _address(hub: str) -> tuple[str, int]:
    """Host and port of `host:routing_port`. Raises `ConfigError`."""
    if isinstance(hub, str) and "," in hub:
        raise ConfigError(f"expected each hub as an argument of its own, got {hub!r:.80}: split it at the commas")
    host, _, port = hub.rpartition(":") if isinstance(hub, str) else ("", "", "")
    if not host or "/" in host or not port.isdigit() or not 0 < int(port) < 65_536:
        raise ConfigError(f"expected a hub as host:routing_port, got {hub!r:.80}; the default routing_port is 8084")
    return host.strip("[]"), int(port)
