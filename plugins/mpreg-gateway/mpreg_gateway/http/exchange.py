"""One request and its response on one connection to an instance. Both bodies stream concurrently."""

from collections.abc import Mapping
from functools import partial
from typing import Protocol

import anyio

from mpreg_gateway.connections.streams import SocketStream, Stream
from mpreg_gateway.http.forwarded import Origin
from mpreg_gateway.http.http1 import UNTIL_CLOSE, Body, Head, Reader, parse_response
from mpreg_gateway.http.refusal import RefusalError
from mpreg_gateway.http.relay import Relay
from mpreg_gateway.http.rewrite import Routed
from mpreg_gateway.options import GatewayOptions
from mpreg_gateway.permit import Permit
from mpreg_gateway.tunnels.calls import RelayError, StaleError

INTERIM_MAX = 1_000
"""Responses with a status of 1xx before the final one."""

PART_BYTES = 32 * 1024
"""A body that a route has read is sent in parts of this size. Several fit into the window of a tunnel."""


class Client:
    """A client's connection. `keeps_alive` is false once it must be closed after the current response.

    `status` is that of the current response, and 0 until its head is sent. `tunnel` is the `CONNECT` that its requests
    follow, if any. With authentication, `permit` is that of the current request, or of the last one in a tunnel.
    """

    def __init__(
        self, stream: SocketStream, peer: tuple[str, int], origin: Origin, certificate: Mapping[str, object] | None
    ) -> None:
        self.stream = stream
        self.reader = Reader(stream)
        self.peer = peer
        self.origin = origin
        self.certificate = certificate
        self.tunnel: Routed | None = None
        self.permit: Permit | None = None
        self.caller = peer[0]  # whose turn and whose timeout its current request counts as
        self.keeps_alive = True
        self.lingers = False  # whether the rest of a refused body is worth a long wait
        self.status = 0
        self.cors = b""  # the lines that let a listed page read the current response

    def connection_line(self, *, is_modern: bool) -> bytes:
        """Return the `Connection` line of a response, if it needs one."""
        if not self.keeps_alive:
            return b"Connection: close\r\n"
        return b"" if is_modern else b"Connection: keep-alive\r\n"


class ClientGoneError(Exception):
    """The client's connection broke, or the client stopped reading."""


class Progress(Protocol):
    """Follows a response. What `is_last` completes it."""

    def on_uploaded(self) -> None:
        """The last part of a body that was still arriving is sent."""

    def on_response(self, head: Head, *, has_body: bool, is_last: bool) -> None:
        """The final head has come, perhaps with bytes of the body."""

    def on_body(self, *, is_last: bool) -> None:
        """Further bytes of the body have come."""

    def on_waiting(self, *, is_for_instance: bool) -> None:
        """The rest of the body waits for the instance, or else for room at the client."""


class Exchange:
    """Forwards a request whose `body` may still be arriving.

    `has_response` is true once the instance has sent a byte, and `has_uploaded` once more of the body than `first` is
    consumed. If its connection can take another request, `reusable_after` is the kind of the response.
    `size` counts the bytes of its body. `left_s` is the time until the deadline.
    """

    def __init__(
        self, client: Client, request: Routed, body: Body, upstream: Stream, options: GatewayOptions, left_s: float
    ) -> None:
        self._left_s = left_s
        self._timeout_s = left_s if body.is_complete else options.timeout  # each part of an upload restarts it
        self._client = client
        self._request = request
        self._body = body
        self._upstream = upstream
        self._reader = Reader(upstream)
        self._options = options
        self._is_sent = self._waits_for_client = False
        self.has_response = self.has_uploaded = False
        self.reusable_after: tuple[bool, bool] | None = None
        self._unsent, self.size = b"", 0

    async def run(self, head: bytes, first: bytes, progress: Progress) -> None:
        """Send the head and the `first` part of the body, and relay all else.

        Raises `OSError` for a fault of the instance, and `RefusalError` or `ClientGoneError` for one of the client.
        """
        try:
            await self._upstream.send(head + first[:PART_BYTES], self._timeout_s)
            sent = PART_BYTES
            while sent < len(first):
                await self._upstream.send(first[sent : (sent := sent + PART_BYTES)], self._timeout_s)
        except TimeoutError, RelayError, StaleError:
            raise
        except OSError:  # it may have responded early, and closed the connection
            await self._respond(progress)
            return
        if self._body.is_complete:
            self._is_sent = True
            await self._respond(progress)
            return
        try:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(self._upload, progress)
                await self._respond(progress)
                tasks.cancel_scope.cancel()
        except ExceptionGroup as group:
            raise group.exceptions[0] from None

    async def _upload(self, progress: Progress) -> None:
        idle_s = self._options.idle_timeout
        while not self._body.is_complete:
            self._waits_for_client = True
            part = await receive_part(self._body, idle_s)
            self._waits_for_client, self.has_uploaded = False, True
            try:
                if part:
                    await self._upstream.send(part, idle_s)
            except OSError:
                return  # the response tells why
        self._is_sent = True
        progress.on_uploaded()

    async def _respond(self, progress: Progress) -> None:
        client, request, idle_s = self._client, self._request.head, self._options.idle_timeout
        try:
            if (stated_ms := self._request.timeout_ms) is None or stated_ms > 1000 * self._options.timeout:
                response = await self._final_head()
            else:
                with anyio.fail_after(self._left_s):
                    response = await self._final_head()
            as_chunks = response.length < 0 and request.is_modern
            body = Body(self._reader, response.length, as_chunks)
            first = body.take()
        except RefusalError as error:
            if error.code == "client_timeout":
                raise
            raise ConnectionError(f"sent an invalid response: {error}") from None
        is_upgrade, self.size = response.status == 101, len(first)
        progress.on_response(response, has_body=bool(first) or is_upgrade, is_last=body.is_complete and not is_upgrade)
        client.status = response.status
        if is_upgrade:
            await self._switch(response)
            return
        is_delimited = response.length >= 0 or as_chunks
        is_refused = response.status >= 300 and not self._body.is_complete  # the client may not send the rest
        client.keeps_alive = client.keeps_alive and is_delimited and not is_refused and (
            self._body.is_complete or not body.is_complete
        )  # fmt: skip
        if self._request.prefix:
            self._request.relocate(response)
        fields = client.connection_line(is_modern=request.is_modern)
        if client.cors and response.header("access-control-allow-origin") is None:  # else the application decides
            fields += client.cors
        await self._to_client(_head(response, fields + b"Transfer-Encoding: chunked\r\n" * as_chunks) + first)
        while not body.is_complete:
            progress.on_waiting(is_for_instance=True)
            if not await self._upstream.relay(partial(self._pass_on, body, progress), idle_s):
                self._unsent = body.on_eof()
                progress.on_body(is_last=True)
            if self._unsent:
                rest, self._unsent = self._unsent, b""
                progress.on_waiting(is_for_instance=False)
                await self._to_client(rest)
        if self._is_sent and response.keeps_alive and response.length != UNTIL_CLOSE and not self._reader.buffer:
            self.reusable_after = response.length < 0, response.status >= 400

    def _pass_on(self, body: Body, progress: Progress, data: bytes) -> bool:
        """Send bytes of the response's body to the client. Return False at its end, or if the client has no room."""
        self._reader.buffer = data
        self.size += len(data)
        try:
            part = body.take()
        except RefusalError as error:
            raise ConnectionError(f"sent an invalid body: {error}") from None
        if part or body.is_complete:
            progress.on_body(is_last=body.is_complete)
        self._unsent = part and self._client.stream.send_nowait(part)
        return not (self._unsent or body.is_complete)

    async def _final_head(self) -> Head:
        """Relay the interim responses, such as `100 Continue`, and return the head of the final one."""
        reader, request = self._reader, self._request
        for _ in range(INTERIM_MAX + 1):
            searched = 0
            while not reader.buffer or (data := reader.take_head(searched)) is None:
                searched = len(reader.buffer)
                try:
                    more = await self._upstream.receive(self._timeout_s)
                except TimeoutError:
                    if self._waits_for_client:
                        raise RefusalError("client_timeout", "the body did not arrive in time") from None
                    raise
                if not more:
                    raise ConnectionError("closed the connection without a response")
                reader.buffer += more
                self.has_response = True
            response = parse_response(data, request.head.method)
            if response.status >= 200:
                return response
            if response.status == 101:
                if request.upgrade and {*response.tokens(b"upgrade")} <= {b"", *request.head.tokens(b"upgrade")}:
                    return response
                raise ConnectionError("switched to a protocol that the request did not ask for")
            if request.head.is_modern:
                await self._to_client(_head(response, b""))
        raise ConnectionError(f"sent more than {INTERIM_MAX} interim responses")

    async def _switch(self, response: Head) -> None:
        """Relay the bytes of a WebSocket or another upgrade, until both directions have ended or one breaks."""
        client = self._client
        client.keeps_alive, client.stream.on_end = False, None
        protocol = b", ".join(response.noted.get(b"upgrade", ())) or self._request.upgrade
        await self._to_client(_head(response, b"Connection: Upgrade\r\nUpgrade: %b\r\n" % protocol))
        relay = Relay(client.reader, self._reader, self._options.idle_timeout)
        await relay.run()
        if relay.fault is not None:
            raise relay.fault

    async def _to_client(self, data: bytes) -> None:
        try:
            await self._client.stream.send(data, self._options.idle_timeout)
        except OSError as error:
            raise ClientGoneError from error


async def receive_part(body: Body, idle_s: float) -> bytes:
    """Wait for the next part of a request's body. Raises `RefusalError` and `ClientGoneError`."""
    try:
        return await body.receive(idle_s)
    except TimeoutError:
        raise RefusalError("client_timeout", f"no byte of the body arrived for {idle_s:g} s") from None
    except OSError as error:
        raise ClientGoneError from error


def _head(response: Head, fields: bytes) -> bytes:
    return b"HTTP/1.1%b\r\n%b%b\r\n" % (response.status_line, b"".join(response.lines), fields)
