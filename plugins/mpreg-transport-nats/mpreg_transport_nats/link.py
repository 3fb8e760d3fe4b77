"""The connection to the NATS servers, with reconnection and keepalive.

nats-py can reconnect by itself, but it gives up after some errors and waits for a server that hangs. So each connection
gets a new client.
"""

import asyncio
import ssl
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from itertools import cycle, islice
from random import uniform

import anyio
from nats.aio.client import Client
from nats.aio.subscription import Subscription
from nats.errors import Error as NatsError

from mpreg_core.sockets import reason_of
from mpreg_transport_nats.options import NatsOptions

CONNECT_S = 2.0
RETRY_S = 0.25
"""Between two rounds of attempts, if no server answers."""

PING_S, PONG_S = 1.0, 2.0
"""A server that hangs is noticed after three seconds, before failure detectors suspect a member."""

CONNECTION_ERRORS = (OSError, TimeoutError, NatsError, RuntimeError)
"""Exceptions for a broken connection. uvloop raises `RuntimeError` on a write to a closed one."""


class Link:
    """A self-reconnecting connection. `client` is None while it is down, and `failure` says why.

    `listen` subscribes on each new connection, and may reject it by raising. `on_change` is called on each change.
    """

    def __init__(
        self,
        options: NatsOptions,
        name: str,
        inbox: str,
        listen: Callable[[Client], Awaitable[Sequence[Subscription]]],
        on_change: Callable[[], None],
    ) -> None:
        self.client: Client | None = None
        self.failure = ""
        self._options = options
        self._name = name
        self._inbox = inbox
        self._listen = listen
        self._on_change = on_change
        self._servers = cycle(options.servers)
        self._subscriptions: Sequence[Subscription] = ()
        self._disturbed = asyncio.Event()  # set if something is wrong with the connection

    async def maintain(self, tried: asyncio.Event) -> None:
        """Stay connected, until cancelled. `tried` is set after the first attempts, whatever came of them."""
        while True:
            for server in islice(self._servers, len(self._options.servers)):
                self.client = await self._connect(server)
                if self.client is not None:
                    break
            self._on_change()
            tried.set()
            if self.client is None:
                await asyncio.sleep(uniform(0.5, 1.5) * RETRY_S)
                continue
            await self._watch(self.client)
            broken, self.client, self.failure = (
                self.client,
                None,
                f"{_without_credentials(server)}: the connection broke",
            )
            self._on_change()
            await self._end(broken)

    async def _watch(self, client: Client) -> None:
        """Return when the connection breaks. The client does not report every break, so the server is pinged too."""
        while client.is_connected:
            self._disturbed.clear()
            try:
                async with asyncio.timeout(PING_S):
                    await self._disturbed.wait()
            except TimeoutError:
                try:
                    await client.flush(PONG_S)  # type: ignore[arg-type]
                except CONNECTION_ERRORS:
                    return

    async def _connect(self, server: str) -> Client | None:
        client = Client()
        self.failure = ""
        try:
            async with asyncio.timeout(2 * CONNECT_S):
                await client.connect(
                    [server],
                    name=self._name,
                    error_cb=self._on_error,
                    disconnected_cb=self._on_end,
                    closed_cb=self._on_end,
                    max_reconnect_attempts=1,
                    reconnect_time_wait=0,
                    connect_timeout=CONNECT_S,  # type: ignore[arg-type]
                    inbox_prefix=self._inbox,
                    tls=await self._tls(server),
                    token=self._options.token or None,
                    user_credentials=self._options.credentials_file or None,
                    nkeys_seed=self._options.nkey_file or None,
                )
                self._subscriptions = await self._listen(client)
                for _ in range(2):  # the client's first ping may overtake the subscriptions
                    await client.flush()
                if self.failure:  # it may not subscribe
                    raise ConnectionRefusedError(self.failure)
        except (*CONNECTION_ERRORS, ValueError) as error:
            self.failure = f"{_without_credentials(server)}: {self.failure or reason_of(error)}"
            await self._end(client)
            return None
        except BaseException:  # the node stops
            with anyio.CancelScope(shield=True):
                await self._end(client)
            raise
        return client

    async def _on_error(self, error: Exception) -> None:
        self.failure = self.failure or reason_of(error)
        self._disturbed.set()

    async def _on_end(self) -> None:
        self._disturbed.set()

    async def close(self) -> None:
        """Send what waits, and end the connection."""
        client, self.client = self.client, None
        if client is not None:
            with suppress(*CONNECTION_ERRORS):
                await client.flush(PING_S)  # type: ignore[arg-type]
            await self._end(client)

    async def _end(self, client: Client) -> None:
        """Close a client, whatever it raises. If its connection broke, it does not end its own subscriptions."""
        subscriptions, self._subscriptions = self._subscriptions, ()
        with suppress(Exception):
            async with asyncio.timeout(PING_S):
                for subscription in subscriptions:
                    with suppress(Exception):
                        await subscription.unsubscribe()
                await client.close()

    async def _tls(self, server: str) -> ssl.SSLContext | None:
        """A thread reads the files: those of the system's authorities alone take 50 ms."""
        options = self._options
        if not (options.ca_file or options.cert_file or server.startswith("tls:")):
            return None
        return await anyio.to_thread.run_sync(_context, options)


def _context(options: NatsOptions) -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=options.ca_file or None)
    if options.cert_file:
        context.load_cert_chain(options.cert_file, options.key_file or None)
    return context


def _without_credentials(server: str) -> str:
    """A URL without user and password."""
    return server.rpartition("@")[2]
