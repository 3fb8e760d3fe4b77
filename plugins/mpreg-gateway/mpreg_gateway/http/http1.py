"""Reads HTTP/1.1 messages (RFC 9112). httptools parses heads and chunks, and this module adds a proxy's stricter rules.

The gateway never forwards framing that it received. It writes each head and chunk anew, so the next hop cannot find
other message boundaries than the gateway did (request smuggling).
"""

import re
from collections.abc import Collection

import httptools

from mpreg_core import IDENTITY_HEADERS
from mpreg_gateway.connections.streams import Stream
from mpreg_gateway.http.refusal import RefusalError

HEAD_BYTES_MAX = 64 * 1024
"""Limit of a head, of the trailers, and of the line before a chunk."""

CHUNKED, UNTIL_CLOSE = -1, -2
"""The lengths of bodies without `Content-Length`."""

HOP_BY_HOP = frozenset((
    b"connection", b"keep-alive", b"proxy-authenticate", b"proxy-authorization", b"proxy-connection", b"te",
    b"transfer-encoding", b"upgrade",
))  # fmt: skip
TIMEOUT, KEY, TAGS = b"x-mpreg-timeout-ms", b"x-mpreg-key", b"x-mpreg-tags"
PRIORITY, WAIT_FOR_READY = b"x-mpreg-priority", b"x-mpreg-wait-for-ready"
_VERIFIED = (*IDENTITY_HEADERS, PRIORITY.decode())
IDENTITY = re.compile(rb"(?:%b)[\s:]" % "|".join(_VERIFIED).replace("-", "[^a-z0-9:]").encode(), re.IGNORECASE)
"""The start of a line with the verified caller or priority. Some CGI servers take any punctuation for `-`."""

SERVICE = re.compile(rb"x[^a-z0-9:]mpreg[^a-z0-9:]service:", re.IGNORECASE)
"""The start of the line in which a hub tells an application the service of a request."""

FORWARDING = re.compile(
    rb"x[-_.](?:forwarded[-_.:]|real[-_.]ip:|scheme:)|forwarded:|%b" % IDENTITY.pattern, re.IGNORECASE
)
"""The start of a line in which a proxy describes its client. CGI and WSGI take `_` for `-`, and PHP also `.`."""

AUTHORITY = re.compile(rb"(?:[\w.~-]{1,300}|\[[0-9A-Fa-f:.]{2,45}\])(?::(\d{0,5}))?")
"""A host, and its port as the group."""

_OPTIONS = {TIMEOUT, KEY, TAGS, PRIORITY, WAIT_FOR_READY}
_OF_BROWSERS = {b"origin", b"sec-fetch-site"}
_NOTED = HOP_BY_HOP | _OPTIONS | _OF_BROWSERS | {b"authorization", b"content-length", b"host", b"retry-after"}
_ESSENTIAL = frozenset((b"content-length", b"host"))
_NO_TRAILERS = _NOTED - {b"retry-after"}
_NO_OPTIONS: frozenset[bytes] = frozenset()

_METHODS = frozenset((b"GET", b"HEAD", b"POST", b"PUT", b"DELETE", b"OPTIONS", b"PATCH"))
_TOKEN = re.compile(rb"[\w!#$%&'*+.^`|~-]{1,64}")
_NON_ASCII = re.compile(rb"[\x80-\xff]")
_EMPTY_LINE = re.compile(rb"\n\r?\n")
_FOLD = re.compile(rb"\n[ \t]+")
_CHUNKED_HEAD = b"POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n"


class Head:
    """A parsed head. `lines` are its end-to-end fields, in order. `noted` has the values that the gateway reads.

    `options` are the tokens of `Connection`. `length` is that of the body. The `on_` methods are for the parser.
    """

    __slots__ = ("is_modern", "length", "lines", "method", "noted", "options", "status", "status_line", "target")

    def __init__(self) -> None:
        self.lines: list[bytes] = []
        self.noted: dict[bytes, list[bytes]] = {}
        self.options = _NO_OPTIONS
        self.method = self.target = self.status_line = b""
        self.status = self.length = 0
        self.is_modern = True  # HTTP/1.1, not 1.0

    def on_url(self, part: bytes) -> None:
        self.target += part

    def on_header(self, name: bytes, value: bytes) -> None:
        lower = name.lower()
        if lower in _NOTED:
            self.noted.setdefault(lower, []).append(value.strip(b" \t"))
            if lower in HOP_BY_HOP:
                return
        self.lines.append(b"%b: %b\r\n" % (name, value))

    @property
    def keeps_alive(self) -> bool:
        """True if the sender allows another message on its connection."""
        return b"close" not in self.options and (self.is_modern or b"keep-alive" in self.options)

    def tokens(self, name: bytes) -> list[bytes]:
        """Return the members of a noted list, in lower case."""
        return [it.strip() for it in b",".join(self.noted.get(name, ())).lower().split(b",")]

    def header(self, name: str) -> str | None:
        """Return the value of an end-to-end field. Commas join its repeats."""
        start = name.lower().encode("latin-1", errors="replace") + b":"
        values = [line[len(start) :].strip() for line in self.lines if line[: len(start)].lower() == start]
        return b", ".join(values).decode("latin-1") if values else None

    def drop(self, names: Collection[bytes]) -> None:
        """Remove the fields with these lower-case names."""
        self.lines = [line for line in self.lines if line[: line.index(b":")].lower() not in names]

    def finish(self, version: bytes, default_length: int) -> None:
        """Check the version and the framing, and drop the fields that `Connection` names."""
        if version != b"HTTP/1.1":
            if version != b"HTTP/1.0":
                raise RefusalError("malformed", f"expected HTTP/1.1 or HTTP/1.0, got {shown(version)}")
            self.is_modern = False
        noted = self.noted
        if b"connection" in noted:
            self.options = frozenset(self.tokens(b"connection"))
            if named := self.options - HOP_BY_HOP - _ESSENTIAL:
                self.drop(named)
        if b"transfer-encoding" in noted:
            codings = b",".join(noted[b"transfer-encoding"])
            if codings.lower() != b"chunked" or not self.is_modern or b"content-length" in noted:
                expected = "expected Transfer-Encoding: chunked alone, in HTTP/1.1 and without Content-Length"
                raise RefusalError("malformed", f"{expected}, got {shown(codings)}")
            self.length = CHUNKED
        elif b"content-length" in noted:
            digits = noted[b"content-length"][0]
            if len(digits) > 18 or not digits.isdigit():
                raise RefusalError("malformed", f"expected a number as Content-Length, got {shown(digits)}")
            self.length = int(digits)
        else:
            self.length = default_length


def parse_request(data: bytes) -> Head:
    """Parse the head of a request. Raises `RefusalError`."""
    if not data.endswith(b"\r\n\r\n"):
        raise RefusalError("malformed", f"expected HTTP/1.1 with CRLF line ends, got {shown(data)}")
    head = Head()
    head.method = method = data[: data.find(b" ")]
    if method not in _METHODS:
        if not _TOKEN.fullmatch(method):
            raise RefusalError("malformed", f"expected an HTTP request, got {shown(data)}")
        if method != b"CONNECT":
            data = b"GET" + data[len(method) :]  # the parser has a fixed list of methods
    end = data.find(b"\r\n")
    if data.isascii():
        _feed(httptools.HttpRequestParser(head), data)
    else:  # the parser takes only ASCII in a target, but curl sends a query as it was typed
        line = data[:end]
        _feed(httptools.HttpRequestParser(head), _NON_ASCII.sub(lambda it: b"%%%02X" % ord(it[0]), line) + data[end:])
        path, mark, _ = head.target.partition(b"?")
        head.target = path + mark + line.partition(b"?")[2].partition(b" ")[0]
    head.finish(data[max(0, end - 8) : end], 0)
    return head


def parse_response(data: bytes, method: bytes) -> Head:
    """Parse the head of the response to a request with this method. Raises `RefusalError`."""
    try:
        return _parse_response(data, method)
    except RefusalError:
        return _parse_response(_repaired(data), method)


def _repaired(data: bytes) -> bytes:
    """Return a response's head without the flaws that clients tolerate (RFC 9112, sections 2.2, 4, 5 and 6.3)."""
    status, *fields = _FOLD.sub(b" ", data.replace(b"\r\n", b"\n")).rstrip(b"\n").split(b"\n")
    lines, length = [b" ".join(status.split(None, 2))], None
    for field in fields:
        name, colon, value = field.partition(b":")
        name = name.rstrip(b" \t")
        if name.lower() == b"content-length":
            if value.strip() == length:
                continue
            length = value.strip()
        if b" " not in name or not colon:
            lines.append(name + colon + value)
    return b"\r\n".join(lines) + b"\r\n\r\n"


def _parse_response(data: bytes, method: bytes) -> Head:
    head = Head()
    parser = httptools.HttpResponseParser(head)
    _feed(parser, data)
    head.status, head.status_line = parser.get_status_code(), data[8 : data.find(b"\r\n")]
    if head.status < 100 or b"\n" in head.status_line or b"\r" in head.status_line:
        raise RefusalError("malformed", f"expected a status line, got {shown(data)}")
    head.finish(data[:8], UNTIL_CLOSE)
    if method == b"HEAD" or head.status < 200 or head.status in (204, 304):  # RFC 9112, section 6.3
        head.length = 0
    return head


def _feed(parser: httptools.HttpRequestParser | httptools.HttpResponseParser, data: bytes | memoryview) -> None:
    try:
        parser.feed_data(data)
    except httptools.HttpParserUpgrade:
        pass  # the head is complete
    except httptools.HttpParserError as error:
        raise RefusalError("malformed", f"malformed HTTP: {str(error)[:100].lower()}") from None


def shown(data: bytes) -> str:
    """Quote the beginning of a line for a message."""
    return repr(data[:60].partition(b"\r\n")[0].decode("latin-1"))


class Reader:
    """A stream, and the bytes that were received from it but not consumed."""

    __slots__ = ("buffer", "stream")

    def __init__(self, stream: Stream) -> None:
        self.stream = stream
        self.buffer = b""

    def take_head(self, searched: int = 0) -> bytes | None:
        """Consume a head, if it is complete. The first `searched` bytes have no end of one. Raises `RefusalError`."""
        buffer, start = self.buffer, max(0, searched - 3)
        if found := _EMPTY_LINE.search(buffer, start, HEAD_BYTES_MAX):
            end = found.end()
            self.buffer = buffer[end:]
            return buffer[:end]
        if len(buffer) >= HEAD_BYTES_MAX:
            raise RefusalError("head_too_large", f"expected a head of at most {HEAD_BYTES_MAX} bytes")
        if buffer and not _TOKEN.match(buffer):
            raise RefusalError("malformed", f"expected HTTP/1.1, got {shown(buffer)}")
        return None


class Body:
    """The body of one message, as the next hop gets it: in chunks if `as_chunks`, else plain."""

    __slots__ = ("_chunks", "_left", "_reader", "as_chunks", "is_complete")

    def __init__(self, reader: Reader, length: int, as_chunks: bool) -> None:
        self._reader = reader
        self._left = length
        self._chunks = ChunkDecoder() if length == CHUNKED else None
        self.as_chunks = as_chunks
        self.is_complete = not length

    @staticmethod
    def of(content: bytes, stream: Stream) -> Body:
        """Return a body that has been read already."""
        body = Body(Reader(stream), len(content), as_chunks=False)
        body._reader.buffer = content
        return body

    def take(self) -> bytes:
        """Consume the part that has arrived. Raises `RefusalError` for a malformed chunk."""
        reader, trailers = self._reader, b""
        if self.is_complete or not reader.buffer:
            return b""
        if self._chunks is not None:
            if self.as_chunks and self._chunks.is_plain_chunk(data := reader.buffer):
                reader.buffer = b""
                return data
            data, reader.buffer = self._chunks.decode(reader.buffer)
            self.is_complete, trailers = self._chunks.is_complete, self._chunks.trailers
        elif self._left == UNTIL_CLOSE:
            data, reader.buffer = reader.buffer, b""
        else:
            data, reader.buffer = reader.buffer[: self._left], reader.buffer[self._left :]
            self._left -= len(data)
            self.is_complete = not self._left
        if not self.as_chunks:
            return data
        chunk = b"%x\r\n%b\r\n" % (len(data), data) if data else b""
        return b"%b0\r\n%b\r\n" % (chunk, trailers) if self.is_complete else chunk

    async def receive(self, timeout_s: float) -> bytes:
        """Wait for the next part, which may be empty. Raises `RefusalError`, and `OSError` if the body is cut off."""
        self._reader.buffer = await self._reader.stream.receive(timeout_s)
        return self.take() if self._reader.buffer else self.on_eof()

    def on_eof(self) -> bytes:
        """Return the last part of a body whose connection has ended. Raises `OSError` if it is cut off."""
        if self._left != UNTIL_CLOSE:
            raise ConnectionError("closed the connection in the middle of a body")
        self.is_complete = True
        return b"0\r\n\r\n" if self.as_chunks else b""


class ChunkDecoder:
    """Decodes one chunked body. The `on_` methods are for the parser."""

    def __init__(self) -> None:
        self.is_complete = False
        self.trailers = b""
        self._parts: list[bytes] = []
        self._is_between_chunks = True
        self._overhead = 0  # bytes since the last data
        self.on_body = self._parts.append
        self._parser = httptools.HttpRequestParser(self)
        self._parser.set_dangerous_leniencies(lenient_spaces_after_chunk_size=True)  # each chunk is written anew
        self._parser.feed_data(_CHUNKED_HEAD)

    def on_header(self, name: bytes, value: bytes) -> None:
        line = b"%b: %b\r\n" % (name, value)
        if name.lower() not in _NO_TRAILERS and not (FORWARDING.match(line) or SERVICE.match(line)):  # RFC 9110, 6.5.1
            self.trailers += line

    def on_chunk_header(self) -> None:
        self._is_between_chunks = False

    def on_chunk_complete(self) -> None:
        self._is_between_chunks = True

    def is_plain_chunk(self, data: bytes) -> bool:
        """Return True if `data` is the next chunk, just as the gateway would write it. The parser need not see that."""
        size, _, rest = data.partition(b"\r\n")
        return self._is_between_chunks and size == b"%x" % (len(rest) - 2) and size != b"0" and rest[-2:] == b"\r\n"

    def on_message_complete(self) -> None:
        self.is_complete = True

    def decode(self, data: bytes) -> tuple[bytes, bytes]:
        """Return the content in `data`, and the bytes after the end of the body. Raises `RefusalError`.

        The parser does not tell where a message ends. That is after an empty line, so it is fed up to each one.
        """
        view, start = memoryview(data), 0
        while start < len(data) and not self.is_complete:
            if data.startswith(b"\r\n", start):
                end = start + 2
            elif not start and data.startswith(b"\n"):
                end = 1
            else:
                found = data.find(b"\n\r\n", start)
                end = found + 3 if found >= 0 else len(data)
            _feed(self._parser, view[start:end])
            start = end
        self._is_between_chunks &= data.endswith(b"\n")
        content = b"".join(self._parts)
        self._parts.clear()
        self._overhead = 0 if content else self._overhead + start
        if max(self._overhead, len(self.trailers)) > HEAD_BYTES_MAX:
            raise RefusalError("head_too_large", f"expected at most {HEAD_BYTES_MAX} bytes of trailers or extensions")
        return content, data[start:]
