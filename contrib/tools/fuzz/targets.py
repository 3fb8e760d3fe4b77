"""What decodes bytes from strangers. Each target takes any bytes, and raises only if there is a fault.

A target catches the error that its decoder promises, and no other one. If a seal, a checksum or a signature is around
the content, the target makes a valid one: otherwise no input would get behind it.
"""

import base64
import hmac
import struct
import zlib
from collections.abc import Callable, Mapping
from contextlib import closing, suppress
from pathlib import Path
from tempfile import TemporaryDirectory

import msgspec
from playing import Target
from whole_node import WholeNode

from mpreg_admin_http.asgi.call import decode_body, decode_query
from mpreg_admin_http.asgi.errors import error_body
from mpreg_admin_http.routes.payloads import PublishBody, RequestBody, payload_in
from mpreg_admin_http.routes.table import ROUTES
from mpreg_client.wire.frames import TO_CLIENT, Answer, Done
from mpreg_client.wire.outcomes import error_in
from mpreg_client.wire.payload import decode_payload, encode_payload
from mpreg_core import (
    ForbiddenError,
    GatewayContext,
    GatewayRequest,
    HandlerError,
    Instance,
    InvalidInputError,
    UnauthenticatedError,
    model_tag,
)
from mpreg_core.api.affinity import Affinity
from mpreg_core.errors import StorageError
from mpreg_core.frames.codec import FrameError, MessageDecoder, decode_frame
from mpreg_core.frames.framing import Framer
from mpreg_gossip_epidemic.codec import unpack
from mpreg_gossip_epidemic.messages import Packed
from mpreg_node import check_route_result
from mpreg_node.config.load import load_config
from mpreg_node.config.problems import ConfigProblems
from mpreg_node.plugins.discovery import load_plugins
from mpreg_node.plugins.resolve import resolve
from mpreg_node.security.datagram_cipher import CHALLENGE, FRAME, RESPONSE, DatagramCipher
from mpreg_node.security.jwt import Tokens
from mpreg_node.storage.wal import WriteAheadLog
from mpreg_route_openai.route import OpenAiRoute

SECRET = "a secret of 32 bytes, as configured"
NOW_MS = 1_800_000_000_000


def client() -> Target:
    """What a hub sends to a client: a stream, then one frame with an answer or a payload in it."""
    decoder = MessageDecoder(TO_CLIENT)

    def read(data: bytes) -> None:
        whole, halves = Framer(), Framer()
        frames = whole.feed(data)
        middle = len(data) // 2
        assert halves.feed(data[:middle]) + halves.feed(data[middle:]) == frames, "it matters how the stream is cut"
        for frame in (*frames, data):
            with suppress(FrameError, HandlerError):
                message = decoder.decode(decode_frame(frame).body)
                if isinstance(message, Answer | Done):
                    str(error_in(message, "hub"))
                payload = decode_payload(getattr(message, "payload", b"null"))
                assert decode_payload(encode_payload(payload)) == payload

    return read


def seals() -> Target:
    """Sealed datagrams: the first byte says whether the rest comes as it is, or sealed, and as what."""
    kinds = (None, FRAME, CHALLENGE, RESPONSE)
    key, random = bytes(32), iter(range(1, 1 << 62))

    def made() -> DatagramCipher:
        return DatagramCipher([key], "test", random=lambda size: next(random).to_bytes(size, "big"))

    ours, theirs = made(), made()

    def read(data: bytes) -> None:
        nonlocal ours, theirs
        if data[:1] == b"\xff":  # one of them starts again
            ours, theirs = theirs, made()
        kind = kinds[data[0] % 4] if data else None
        datagram = theirs._seal(kind, "gossip", data[1:]) if kind is not None else data[1:]
        answers = ours.open("gossip", [datagram] if datagram else []).answers
        for _ in range(4):  # a question, its answer, and no talk without an end
            answers, (ours, theirs) = theirs.open("gossip", answers).answers, (theirs, ours)
        assert not answers, "two nodes answer each other for ever"

    return read


def gossip() -> Target:
    """Packed gossip, as it came and compressed here."""

    def read(data: bytes) -> None:
        unpack(Packed(data))
        unpack(Packed(zlib.compress(data, 1)))

    return read


def journal() -> Target:
    """A journal's file: two records, then these bytes. The records must come back, or the file is refused."""

    def framed(record: bytes) -> bytes:
        return struct.pack("<II", len(record), zlib.crc32(record, 0x6D70)) + record

    def read(data: bytes) -> None:
        with TemporaryDirectory() as place:
            Path(place, "00000001.log").write_bytes(framed(b"first") + framed(data) + data)
            for _ in range(2):  # what was mended once is whole
                segments = WriteAheadLog(Path(place))
                with closing(segments), suppress(StorageError):
                    assert segments.open()[:2] == [b"first", data]

    return read


def configuration() -> Target:
    """A configuration file, as far as `mpreg validate` goes."""
    plugins = load_plugins()

    def read(data: bytes) -> None:
        with TemporaryDirectory() as place:
            file = Path(place, "node.yaml")
            file.write_bytes(data)
            try:
                resolve(load_config(file, env={}), plugins)
            except ConfigProblems as problems:
                str(problems).encode()

    return read


def tokens() -> Target:
    """A bearer token: as it came, and with a valid signature around its claims."""
    known = Tokens("test", issuer="mpreg", secret=SECRET)

    def part(data: bytes) -> bytes:
        return base64.urlsafe_b64encode(data).rstrip(b"=")

    def read(data: bytes) -> None:
        head, _, claims = data.rpartition(b"\n")
        text = part(head or b'{"alg":"HS256"}') + b"." + part(claims)
        signed = text + b"." + part(hmac.digest(SECRET.encode(), text, "sha256"))
        for token in (signed.decode(), data.decode("latin-1")):
            with suppress(UnauthenticatedError, ForbiddenError):
                known.identify(token, NOW_MS).subject.encode()  # it goes into frames

    return read


def http() -> Target:
    """A request to the HTTP API: the first byte names the route, then come a query, a line's end and a body.

    The same bytes are also read as a whole request.
    """

    def read(data: bytes) -> None:
        route = ROUTES[data[0] % len(ROUTES) if data else 0]
        query, _, body = data[1:].partition(b"\n")
        try:
            decode_query(query, route.query)
            decoded = decode_body(body, route.body)
            if isinstance(decoded, RequestBody | PublishBody):
                encode_payload(payload_in(decoded))
            msgspec.json.encode(decoded)
        except InvalidInputError as error:
            error_body(error)

    return read


def affinity() -> Target:
    """The header of a request's affinity. What is accepted can be passed on."""

    def read(data: bytes) -> None:
        with suppress(InvalidInputError):
            found = Affinity.parse(data.decode(errors="replace"))
            assert Affinity.parse(str(found)) == found

    return read


def openai() -> Target:
    """The body of a request for the route `openai`, as JSON and as a form."""
    route = OpenAiRoute(GatewayContext())
    server = Instance(
        service="llm",
        id="a",
        kind="application",
        status="healthy",
        tags=model_tag("m"),
        node="hub",
        hub="hub",
        region="us",
    )
    route.on_service(0, "llm", [server])

    def read(data: bytes) -> None:
        for kind in ("application/json", "multipart/form-data; boundary=b"):
            request = GatewayRequest("POST", "/v1/chat/completions", header={"content-type": kind}.get, body=data)
            check_route_result(request, route.route(0, request))

    return read


TARGETS: Mapping[str, Callable[[], Target]] = {
    "node": WholeNode,
    "other-node": lambda: WholeNode("phi", "plumtree", "raft", "graph"),
    "client": client,
    "seals": seals,
    "gossip": gossip,
    "journal": journal,
    "configuration": configuration,
    "tokens": tokens,
    "http": http,
    "affinity": affinity,
    "openai": openai,
}
"""Name -> makes the target anew."""
