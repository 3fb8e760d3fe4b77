"""An HTTP/1.1 client on h11. A general client takes most of a second to import if it has no compiled files."""

import selectors
import zlib
from base64 import b64encode
from collections.abc import Iterable, Sequence
from contextlib import suppress
from string import punctuation
from urllib.parse import quote, unquote_to_bytes, urlsplit

import anyio
import h11
from anyio.abc import ByteStream, SocketAttribute

from mpreg_applications.network import BROKEN, VERIFIED, Network, Trust

HEAD_BYTES_MAX = 100 * 1024
CODINGS_MAX = 5
FAILED = (*BROKEN, h11.RemoteProtocolError)
"""The errors of an exchange."""

_IN_QUERY = "".join(it for it in punctuation if it not in '"<>')
_IN_PATH = "".join(it for it in _IN_QUERY if it not in "`{}")
_Selector = getattr(selectors, "PollSelector", selectors.SelectSelector)


class Url:
    """The parts of a URL that a request needs. Its user and password are sent as basic authentication."""

    def __init__(self, address: str) -> None:
        parts = urlsplit(address)
        self._is_tls = parts.scheme == "https"
        self._host, self._port = parts.hostname or "", parts.port or (443 if self._is_tls else 80)
        self.target = quote(_without_dot_segments(parts.path), safe=_IN_PATH)
        if "?" in address.partition("#")[0]:
            self.target += f"?{quote(parts.query, safe=_IN_QUERY)}"
        authority = parts.netloc.rpartition("@")[2].lower().removesuffix(":443" if self._is_tls else ":80")
        self.headers = {"Host": authority, "Accept": "*/*", "Accept-Encoding": "gzip", "User-Agent": "mpreg"}
        if parts.username or parts.password:
            credentials = unquote_to_bytes(f"{parts.username}:{parts.password or ''}")
            self.headers["Authorization"] = f"Basic {b64encode(credentials).decode()}"

    async def connect(self, network: Network, trust: Trust = VERIFIED) -> Connection:
        """Open a connection. Raises `ConnectError`."""
        alpn = "http/1.1" if self._is_tls else ""
        return Connection(self, await network.connect(self._host, self._port, alpn=alpn, trust=trust))


class Connection:
    """A connection for requests to one URL. `status` and `headers` are those of its last response.

    `fields` are the same headers with their repetitions, decoded as UTF-8. Other bytes become lone surrogates.
    """

    def __init__(self, url: Url, stream: ByteStream) -> None:
        self._url, self._stream = url, stream
        self._http = h11.Connection(h11.CLIENT, HEAD_BYTES_MAX)
        self.status = 0
        self.headers: dict[str, str] = {}
        self.fields: list[tuple[str, str]] = []
        self._codings: list[str] = []

    async def request(self, method: str, headers: dict[str, str], content: bytes = b"") -> None:
        """Send a request, and read the head of its response."""
        await self._exchange(method, (self._url.headers | headers).items(), content)

    async def request_with(self, method: str, headers: Sequence[tuple[str, str]], content: bytes) -> None:
        """As `request`, with a user's headers. They may repeat, and replace the usual ones in any case."""
        given = [it for it in headers if it[0].lower() not in ("content-length", "transfer-encoding")]
        if content or method in ("POST", "PUT", "PATCH"):
            given.append(("Content-Length", str(len(content))))
        names = {name.lower() for name, _ in given}
        usual = [it for it in self._url.headers.items() if it[0].lower() not in names]
        await self._exchange(method, [(name, value.strip()) for name, value in usual + given], content)

    async def _exchange(self, method: str, headers: Iterable[tuple[str, str]], content: bytes) -> None:
        self.status = 0
        encoded = [(name.encode(), value.encode()) for name, value in headers]
        head = h11.Request(method=method, target=self._url.target, headers=encoded)
        events = head, h11.Data(data=content), h11.EndOfMessage()
        with suppress(*BROKEN):  # a server may respond and close before it has read the body
            await self._stream.send(b"".join(self._http.send(it) or b"" for it in events))
        while not isinstance(event := await self._next_event(), h11.Response):
            pass
        self.status = event.status_code
        self.headers = {name.decode(): value.decode("latin-1") for name, value in event.headers}
        self.fields = [(name.decode(), value.decode(errors="surrogateescape")) for name, value in event.headers]
        codings = b",".join(value for name, value in event.headers if name == b"content-encoding").lower()
        self._codings = [it.decode() for it in map(bytes.strip, codings.split(b",")) if it in (b"gzip", b"deflate")]

    async def read(self, bytes_max: int) -> bytes:
        """Return the body of the response. Of a longer one, return only somewhat more than `bytes_max`."""
        if len(self._codings) > CODINGS_MAX:
            raise h11.RemoteProtocolError(f"expected at most {CODINGS_MAX} content codings, got {len(self._codings)}")
        limit = 2 * bytes_max if self._codings else bytes_max  # compression can enlarge a body
        received = bytearray()
        while len(received) <= limit and isinstance(event := await self._next_event(), h11.Data):
            received += event.data
        body = bytes(received)
        for coding in reversed(self._codings):
            if len(body) <= limit:
                body = _inflate(body, coding, limit + 1)
        return body

    async def _next_event(self) -> object:
        while (event := self._http.next_event()) is h11.NEED_DATA:
            try:
                self._http.receive_data(await self._stream.receive())
            except anyio.EndOfStream:
                if self._http.their_state is h11.SEND_RESPONSE:
                    raise ConnectionError("the server closed the connection without a response") from None
                self._http.receive_data(b"")
        return event

    def reset(self) -> bool:
        """Prepare for the next request. Return False if the connection cannot take one."""
        is_done = self._http.our_state is self._http.their_state is h11.DONE and not any(self._http.trailing_data)
        if is_done:
            self._http.start_next_cycle()
        return is_done

    def is_dropped(self) -> bool:
        """True if the server has closed this idle connection, or has sent something unasked."""
        descriptor = self._stream.extra(SocketAttribute.raw_socket).fileno()
        if descriptor < 0:
            return True
        with _Selector() as selector:
            selector.register(descriptor, selectors.EVENT_READ)
            return bool(selector.select(0))

    async def aclose(self) -> None:
        """Close the connection, without waiting for the server."""
        await anyio.aclose_forcefully(self._stream)


def _without_dot_segments(path: str) -> str:
    segments: list[str] = []
    for segment in path.split("/")[1:]:
        if segment == "..":
            del segments[-1:]
        elif segment != ".":
            segments.append(segment)
    return "/" + "/".join(segments)


def _inflate(body: bytes, coding: str, bytes_max: int) -> bytes:
    try:
        return zlib.decompressobj(zlib.MAX_WBITS | 32).decompress(body, bytes_max)
    except zlib.error as error:
        if coding == "deflate":  # some servers omit the zlib header
            with suppress(zlib.error):
                return zlib.decompressobj(-zlib.MAX_WBITS).decompress(body, bytes_max)
        raise h11.RemoteProtocolError(f"expected a body in {coding}, as Content-Encoding says: {error}") from error
