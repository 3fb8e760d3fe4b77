"""The connection to the NATS servers, with reconnection and keepalive.

nats-py can reconnect by itself, but it gives up after some errors and waits for a server that hangs. So each connection
gets a new client.
"""

import asyncio
import re
import ssl
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from itertools import cycle, islice
from random import uniform

import anyio
from nats.aio.client import Client
from nats.aio.subscription import Subscription
from nats.errors import Error as NatsError
from nats.errors import SlowConsumerError

from mpreg_core.sockets import check_pem_sizes, reason_of
from mpreg_transport_nats.options import NatsOptions

CONNECT_S = 2.0
RETRY_S = 0.25
"""Between two rounds of attempts, if no server answers."""

CLOSE_S = 1.0

PING_S, PONG_S = 0.5, 2.0
"""A frozen server or a dropped connection is noticed within 2.5 s, before failure detectors suspect a member."""

DENIED_S = 10.0
"""A refused publish is reported until the server has refused none for so long."""

KEY_FILE_BYTES_MAX = 1024 * 1024

CONNECTION_ERRORS = (OSError, TimeoutError, NatsError, RuntimeError)
"""Exceptions for a broken connection. uvloop raises `RuntimeError` on a write to a closed one."""


class Link:
    """A self-reconnecting connection. `client` is None while it is down, and `failure` says why.

    `denied` is the server's error while it refuses to publish to some subject. The connection stays, because other
    subjects may work. A server does not announce a new permission, so the link keeps publishing to `inbox` meanwhile.
    `dropped` counts the messages that the client dropped because this node read too slowly.

    `listen` subscribes on each new connection, and `check` tests it afterwards. Both may reject it by raising.
    `on_change` is called when the connection changes, and `on_denied` when `denied` does.
    """

    def __init__(
        self,
        options: NatsOptions,
        name: str,
        inbox: str,
        listen: Callable[[Client], Awaitable[Sequence[Subscription]]],
        check: Callable[[Client], Awaitable[None]],
        on_change: Callable[[], None],
        on_denied: Callable[[], None],
    ) -> None:
        self.client: Client | None = None
        self.failure = self.denied = ""
        self.dropped = 0
        self._denied_at = 0.0
        self._server = ""
        self._error = ""  # the first one of the current connection
        self._options = options
        self._name = name
        self._inbox = inbox
        self._listen = listen
        self._check = check
        self._on_change = on_change
        self._on_denied = on_denied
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
            broken, self.client, self.denied = self.client, None, ""
            cause = self._error or (_reason(broken.last_error) if broken.last_error else "")
            self.failure = f"{self._server}: the connection broke" + (f": {cause}" if cause else "")
            self._on_change()
            await self._end(broken)

    async def _watch(self, client: Client) -> None:
        """Return when the connection breaks. The client does not report every break, so the server is pinged too."""
        while client.is_connected and not self._error:
            self._disturbed.clear()
            try:
                async with asyncio.timeout(PING_S):
                    await self._disturbed.wait()
            except TimeoutError:
                try:
                    if self.denied:
                        await client.publish(self._inbox)
                    await client.flush(PONG_S)  # type: ignore[arg-type]
                except CONNECTION_ERRORS:
                    return
                if self.denied and time.monotonic() - self._denied_at > DENIED_S:
                    self.denied = ""
                    self._on_denied()

    async def _connect(self, server: str) -> Client | None:
        client = Client()
        self._server, self._error = _without_credentials(server), ""
        try:
            async with asyncio.timeout(2 * CONNECT_S):
                _check_key_file(self._options)
                await client.connect(
                    [server],
                    name=self._name,
                    error_cb=partial(self._on_error, client),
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
                if self._error:  # it may not publish or subscribe
                    raise ConnectionRefusedError(self._error)
                await self._check(client)
        except Exception as error:  # nats-py passes on the errors of the libraries below it
            self.failure = f"{self._server}: {self._error or _reason(error)}"
            await self._end(client)
            return None
        except BaseException:  # the node stops
            with anyio.CancelScope(shield=True):
                await self._end(client)
            raise
        self.failure = ""
        return client

    async def _on_error(self, client: Client, error: Exception) -> None:
        """An error of the client or the server. After most, the connection is replaced."""
        if isinstance(error, SlowConsumerError):
            self.dropped += 1
        elif client is self.client and "permissions violation for publish" in str(error).lower():
            self._denied_at = time.monotonic()
            if not self.denied:
                self.denied = f"{self._server}: {_reason(error)}"
                self._on_denied()
        else:
            self._error = self._error or _reason(error)
            self._disturbed.set()

    async def _on_end(self) -> None:
        self._disturbed.set()

    async def close(self) -> None:
        """Send what waits, and end the connection."""
        client, self.client = self.client, None
        if client is not None:
            with suppress(*CONNECTION_ERRORS):
                await client.flush(CLOSE_S)  # type: ignore[arg-type]
            await self._end(client)

    async def _end(self, client: Client) -> None:
        """Close a client, whatever it raises. If its connection broke, it does not end its own subscriptions."""
        subscriptions, self._subscriptions = self._subscriptions, ()
        with suppress(Exception):
            async with asyncio.timeout(CLOSE_S):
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


def _check_key_file(options: NatsOptions) -> None:
    """Raise `ValueError` if the file has no nkey seed. nats-py's errors name neither the file nor the cause."""
    for name in ("credentials_file", "nkey_file"):
        if path := getattr(options, name):
            try:
                with open(path, "rb") as file:
                    content = file.read(KEY_FILE_BYTES_MAX + 1)
            except OSError as error:
                raise ValueError(f"cannot read {name} {path}: {reason_of(error)}") from error
            if len(content) > KEY_FILE_BYTES_MAX:
                raise ValueError(f"{name} {path}: expected at most {KEY_FILE_BYTES_MAX} bytes, got more")
            if not re.search(rb"^SU[A-Z2-7]{56}\s*$", content, re.MULTILINE):
                expected = "a line with a user's nkey seed, which begins with SU"
                raise ValueError(
                    f"{name} {path}: expected {expected}; save the file as UTF-8 without a byte order mark"
                )


def _context(options: NatsOptions) -> ssl.SSLContext:
    files = f"ca_file {options.ca_file}"
    try:
        check_pem_sizes(options.ca_file)
        context = ssl.create_default_context(cafile=options.ca_file or None)
        if options.cert_file:
            files = f"cert_file {options.cert_file} and its key"
            check_pem_sizes(options.cert_file, options.key_file)
            context.load_cert_chain(options.cert_file, options.key_file or None, password="")  # never prompt
    except OSError as error:
        raise ValueError(f"cannot load {files}: {reason_of(error)}") from error
    return context


def _reason(error: Exception) -> str:
    reason = reason_of(error)
    if "permissions violation" in reason.lower():
        return f"{reason} (allow this user to publish and subscribe to PREFIX.FEDERATION.>)"
    return reason


def _without_credentials(server: str) -> str:
    """A URL without user and password."""
    return server.rpartition("@")[2]
