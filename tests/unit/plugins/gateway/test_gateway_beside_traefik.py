"""A differential test: seeded requests and responses pass Traefik and the gateway, and the same arrives.

The only differences allowed are the rows of "Differences from Traefik" in the manual. `MPREG_SEEDS=50` plays more.
"""

import json
import re
import shutil
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from itertools import chain
from pathlib import Path
from random import Random

import anyio
import h11
import pytest
from free_ports import free_ports
from http_peers import BROKEN, Peer
from outside_programs import running
from seeds import seeds

pytestmark = [
    pytest.mark.anyio,
    pytest.mark.slow,
    pytest.mark.skipif(shutil.which("traefik") is None, reason="traefik is not installed (conda-forge: traefik)"),
]

CLIENT, PROXY = "127.0.0.9", "127.0.0.10"
HOST = b"Host: web.service.mpreg\r\n"
CHUNKED = b"Transfer-Encoding: chunked\r\n"
FRAMING = {b"connection", b"content-length", b"trailer", b"transfer-encoding"}


def get(fields=b"", start=b"GET /", body=b""):
    return b"%b HTTP/1.1\r\n%b%b\r\n%b" % (start, HOST, fields, body)


def ok(fields=b"", status=b"200 OK"):
    return b"HTTP/1.1 %b\r\n%bContent-Length: 2\r\n\r\nhi" % (status, fields)


@dataclass
class Case:
    """The bytes that a client sends from `source`, and those that the application answers. Each is split at `cut`."""

    request: bytes = get()
    response: bytes = ok()
    source: str = CLIENT
    cut: float = 0.0
    closes: bool = True


def upgrade(asked, given=None):
    fields = b"Connection: Upgrade\r\nUpgrade: %b\r\n"
    return Case(get(fields % asked), b"HTTP/1.1 101 Switching Protocols\r\n%b\r\nhello" % (fields % (given or asked)))


METHODS = b"GET GET GET HEAD POST POST PUT PATCH DELETE OPTIONS TRACE PROPFIND QUERY PURGE M-SEARCH get".split()
SEGMENTS = b"a orders 7 a%20b %C3%A9 a%2Fb a;v=1 a:b@c ~x a+b a,b=c x.json ..a %25 (a)!*'$& [0]".split()
QUERIES = [b"", b"", *b'? ?a=1&a=2 ?q=%20+%2B ?a[]=1 ?u=http://x/../y?z ?%zz ?q={"a"}|^` ?&&='.split(), "?q=é".encode()]
FIELDS = [
    b"X-A: 1", b"x-a: 2", b"X-Empty:", b"X-Padded: \t a  b \t", b"X-Tight:a", b"X_Under: 1", b"X.Dot!: 1",
    b"X-Latin: caf\xe9", "X-Utf: é☃".encode(), b"X-Long: " + b"x" * 9000, b"Cache-Control: no-cache, max-age=0",
    b"Content-Type: text/plain; charset=utf-8", b"Keep-Alive: timeout=5", b"Via: 1.1 other",
    b"Connection: x-hop\r\nX-Hop: 1", b"Connection: keep-alive", b"Proxy-Connection: keep-alive",
    b"\r\n".join(b"X-%d: %d" % (it, it) for it in range(150)),
]  # fmt: skip
REQUEST_FIELDS = [
    *FIELDS, b"Cookie: a=1; b=2", b"Cookie: c=3", b"Authorization: Bearer app", b"Proxy-Authorization: Basic YTpi",
    b"Accept-Encoding: br", b"User-Agent: test/1", b"Range: bytes=0-1", b'If-None-Match: W/"a"', b"Max-Forwards: 0",
    b"TE: trailers", b"TE: gzip, Trailers\r\nConnection: TE", b"TE: gzip", b"Upgrade: websocket", b"Connection: close",
    b"traceparent: 00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-00", b"traceparent: bad", b"tracestate: a=1",
    b"X-Forwarded-For: 192.0.2.1", b"x-forwarded-for: 192.0.2.2, 2001:db8::1", b"X-Forwarded-Proto: https",
    b"X-Forwarded-Host: shop.example\r\nX-Forwarded-Port: 8443", b"X-Real-IP: 192.0.2.3", b"X-Forwarded-Prefix: /shop",
]  # fmt: skip
RESPONSE_FIELDS = [
    *FIELDS, b"Set-Cookie: a=1; Path=/", b"Set-Cookie: b=2, c", b"Location: http://127.0.0.1/x", b"Server: app",
    b"Date: Tue, 15 Nov 1994 08:12:31 GMT", b"Content-Encoding: br", b"WWW-Authenticate: Basic", b'ETag: "a"',
    b"Proxy-Authenticate: Basic", b"Upgrade: h2", b"X-Forwarded-For: 192.0.2.1", b"X-Folded: a\r\n\t b",
]  # fmt: skip
STATUSES = [
    *[b"200 OK"] * 4, b"200", b"200 ", b"200 Tr\xe8s bien", b"201 Created", b"204 No Content", b"205 Reset",
    b"206 Partial", b"299 X", b"301 Moved", b"304 Same", b"401 Who", b"404 No", b"407 Proxy", b"500 Oops", b"999 X",
]  # fmt: skip
TRAILERS = [b"X-Sum: 1", b"Grpc-Status: 0", b"Server-Timing: db;dur=5", b"Traceparent: a"]


def lines(rng, choices):
    return b"".join(it + b"\r\n" for it in rng.sample(choices, rng.randint(0, 6)))


def framed(rng, framing):
    """Return the fields and the bytes of a random body."""
    body = rng.randbytes(rng.choice([0, 1, 2, 100, 100, 4096, 65_536, 200_000]))
    if framing != "chunks":
        return (b"Content-Length: %d\r\n" % len(body) if framing == "length" else b""), body
    chunks, trailers = b"", rng.sample(TRAILERS, rng.randint(0, 2))
    while body:
        size = rng.randint(1, len(body))
        chunks += rng.choice([b"%x", b"%X", b"%08x", b"%x;a=b"]) % size + b"\r\n%b\r\n" % body[:size]
        body = body[size:]
    names = b"".join(b"Trailer: %b\r\n" % it.partition(b":")[0] for it in trailers)
    return CHUNKED + names, b"%b0\r\n%b\r\n" % (chunks, b"".join(it + b"\r\n" for it in trailers))


def draw(rng):
    method, version = rng.choice(METHODS), rng.choice([b"1.1"] * 7 + [b"1.0"])
    host = rng.choice([b"web.service.mpreg", b"WEB.Service.mpreg", b"web.service.mpreg:8090", b"web.service.mpreg."])
    target = b"/" + b"/".join(rng.choices(SEGMENTS, k=rng.randint(0, 4))) + rng.choice(QUERIES)
    target = rng.choice([b"", b"", b"http://" + host]) + target
    framing = rng.choice(["", "length", "chunks" if version == b"1.1" else ""])
    fields, body = framed(rng, framing) if framing else (b"", b"")
    fields += lines(rng, REQUEST_FIELDS)
    request = b"%b %b HTTP/%b\r\nHost: %b\r\n%b\r\n%b" % (method, target, version, host, fields, body)

    status, framing = rng.choice(STATUSES), rng.choice(["length", "length", "chunks", "close"])
    fields, body = framed(rng, framing)
    if method == b"HEAD" or status[:3] in (b"204", b"304"):
        body = b""
    fields += lines(rng, RESPONSE_FIELDS)
    head = b"HTTP/1.1 %b\r\n%b\r\n" % (status, fields)
    if version == b"1.1" and rng.random() < 0.1:
        head = b"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n" + head
    if rng.random() < 0.1:
        head = head.replace(b"\r\n", b"\n")
    return Case(request, head + body, rng.choice([CLIENT, PROXY]), rng.random() ** 4, framing == "close")


CHUNKS = b"HTTP/1.1 200 OK\r\n" + CHUNKED
UNUSUAL = [
    upgrade(b"SPDY/3.1"),
    upgrade(b"tcp", b"TCP"),
    upgrade(b"tcp", b"h2c"),
    Case(get(start=b"GET http://web.service.mpreg")),
    Case(get(start=b"GET http://web.service.mpreg?a")),
    Case(get(start=b"GET http://user:secret@web.service.mpreg/")),
    Case(get(start=b"GET /" + b"a" * 30_000)),
    Case(get(start=b"GET /a b")),
    Case(get(b"X: a\0b\r\n")),
    Case(get(b"X: a\x01b\r\n")),
    Case(get(b"X : a\r\n")),
    Case(get(HOST)),
    Case(get(b"Connection: X-Forwarded-For, X-Real-Ip\r\nX_Forwarded_For: 192.0.2.1\r\n")),
    Case(get(b"Content-Length: 002 \r\n", b"PUT /", b"hi")),
    Case(get(b"Transfer-Encoding: Chunked\r\n", b"PUT /", b"2\r\nhi\r\n0\r\n\r\n")),
    Case(get(CHUNKED, b"PUT /", b"2  \r\nhi\r\n0\r\n\r\n")),
    Case(response=b""),
    Case(response=b"HTTP/1.0 200 OK\r\n\r\nhi"),
    Case(response=ok() + b"\r\n"),
    Case(response=ok()[:-1]),
    Case(response=ok(b"Content-Length: 2\r\n")),
    Case(response=ok(b"Content-Length: 3\r\n")),
    Case(get(start="GET /é?é".encode())),
    Case(response=ok(b"X Y: a\r\n")),
    Case(response=ok(b"X: a\x01\r\n")),
    Case(response=ok(b"no colon\r\n")),
    Case(response=ok(status=b"204 No Content")),
    Case(response=ok(status=b" 200 OK")),
    Case(response=ok(b"Retry-After: 1\r\n", b"503 Busy")),
    Case(response=ok(b"Transfer-Encoding: identity\r\n")),
    Case(response=b"HTTP/1.1 102 Processing\r\n\r\n" * 40 + ok()),
    Case(response=CHUNKS + b"\r\n2  \r\nhi\r\n0\r\n\r\n"),
    Case(response=CHUNKS + b"\r\n2\r\nhi\r\n"),
    Case(response=CHUNKS + b"\r\n2\r\nhi\r\n0\r\nX-Unannounced: 1\r\n\r\n"),
    Case(response=CHUNKS + b"\r\n2\r\nhi\r\n0\r\nRetry-After: 1\r\n\r\n"),
    Case(response=CHUNKS + CHUNKED + b"\r\n2\r\nhi\r\n0\r\n\r\n"),
]
REFUSED = {"< status": 400}
DIFFERENCES = {
    "added headers": [(Case(get(b"Pragma: no-cache\r\n")), {"> cache-control": None})],
    "an untrusted client's headers": [(Case(get(b"X-Forwarded-Ssl: on\r\n")), {"> x-forwarded-ssl": None})],
    "`X-Forwarded-Proto` of a WebSocket": [(upgrade(b"websocket"), {"> x-forwarded-proto": [b"http"]})],
    "`X-Forwarded-Port`, if a trusted proxy omits it": [
        (Case(get(b"X-Forwarded-Host: a:81\r\n"), source=PROXY), {"> x-forwarded-port": [b"81"]})
    ],
    "path and query": [
        (Case(get(start=b"GET /a//b/../c|?a;b")), {"> target": b"/a//b/../c|?a;b"}),
        (Case(get(start=b"GET /%zz")), {"< status": 200}),
    ],
    "`OPTIONS *`, `Expect`": [
        (Case(get(start=b"OPTIONS *"), ok(status=b"404 No")), {"< status": 404}),
        (Case(get(b"Expect: more\r\n")), {"< status": 200}),
    ],
    "trailers of a request": [
        (Case(get(CHUNKED, b"PUT /", b"0\r\nX-Sum: 1\r\n\r\n")), {"> trailers": {"x-sum": [b"1"]}})
    ],
    "`TE: trailers` with `Connection: TE`": [
        (Case(get(b"TE: trailers\r\nConnection: TE\r\n")), {"> te": [b"trailers"]})
    ],
    "HTTP/2": [(Case(upgrade(b"h2c").request), {"> upgrade": None})],
    "an `https` URL as the target": [(Case(get(start=b"GET https://web.service.mpreg/")), REFUSED)],
    "a request with bare LF, a folded line or two lengths": [
        (Case(get().replace(b"\r", b"")), REFUSED),
        (Case(get(b"X: a\r\n b\r\n")), REFUSED),
        (Case(get(b"Content-Length: 2\r\n" * 2, b"PUT /", b"hi")), REFUSED),
    ],
    "both `Content-Length` and chunks": [
        (Case(get(CHUNKED + b"Content-Length: 5\r\n", b"PUT /", b"0\r\n\r\n")), REFUSED),
        (Case(response=CHUNKS + b"Content-Length: 5\r\n\r\n0\r\n\r\n"), {"< status": "bad gateway"}),
    ],
    "a response header with a space before its colon": [(Case(response=ok(b"X : a\r\n")), {"< x": [b"a"]})],
    "a response header named in `Connection` beside `close`": [
        (Case(response=ok(b"Connection: close, x\r\nX: a\r\n")), {"< x": None})
    ],
    "`Content-Type` of a 304": [
        (Case(response=b"HTTP/1.1 304 X\r\nContent-Type: a/b\r\n\r\n"), {"< content-type": [b"a/b"]})
    ],
    "a head over 64 KiB": [
        (Case(get(b"X: %b\r\n" % (b"a" * 70_000))), {"< status": 431}),
        (Case(response=ok(b"X: %b\r\n" % (b"a" * 70_000))), {"< status": "bad gateway"}),
    ],
}
"""Row of the manual -> cases, each with all aspects that differ and the gateway's values."""


def by_name(fields, left_out=()):
    found = {}
    for name, value in fields:
        if name.lower() not in left_out:
            found.setdefault(name.lower().decode(), []).append(value)
    return found


async def send(peer, data, cut):
    at = int(cut * len(data))
    for part in filter(None, (data[:at], data[at:])):
        await peer.send(part)
        await anyio.sleep(0.001)


async def observe(app, port, case):
    """Return what arrives at both ends, by aspect. `>` marks the request, and `<` the response."""
    seen = {}

    def note(side, message, left_out):
        seen[f"{side} body"], seen[f"{side} trailers"] = bytes(message.body), by_name(message.trailers)
        seen.update((f"{side} {name}", values) for name, values in by_name(message.fields, left_out).items())

    async def handle(peer, request):
        note(">", await peer.finish(request), FRAMING)
        seen["> method"], seen["> target"] = request.head.method, request.head.target
        response = case.response
        if case.closes:  # else a proxy could send the next case on this connection
            response = re.sub(rb"(HTTP/1.1 +[2-9].*\n)", rb"\1Connection: close\r\n", response, count=1)
        await send(peer, response, case.cut)
        return "close" if case.closes else None

    app.handle, method = handle, case.request.partition(b" ")[0].decode()
    async with await anyio.connect_tcp("127.0.0.1", port, local_host=case.source) as stream:
        client = Peer(stream, h11.CLIENT)
        try:
            await send(client, case.request, case.cut)
            got = await client.head(method, upgrade=[("upgrade", "any")])
            if got.status == 101:
                got.body = client.rest + b"".join([data async for data in stream])
            else:
                await client.finish(got)
        except BROKEN:
            return {**seen, "< status": "cut off"}
    if not seen:
        return {"< status": got.status}
    if got.status in (500, 502) and b" %d" % got.status not in case.response:  # the proxy's own
        return {**seen, "< status": "bad gateway"}
    note("<", got, FRAMING - {b"content-length"} if (method, got.status) == ("HEAD", 200) else FRAMING)
    return {**seen, "< status": got.status, "< interim": got.interim}


def added_headers(case):
    """Return the aspects of the row "added headers", which concerns every case."""
    sent = {">": case.request.lower(), "<": case.response.lower()}
    added = {"> accept-encoding", "> x-forwarded-server", "< date", "< content-type"}
    return {"> forwarded", *(it for it in added if f"\n{it[2:]}:".encode() not in sent[it[0]])}


def allowed(case):
    """Return the other aspects in which rows of the manual let a drawn case differ."""
    return {
        "> trailers",
        "> te" * (b"Connection: TE" in case.request),
        "< x-hop" * case.closes,
        "< content-type" * (b"HTTP/1.1 304" in case.response),
    }


@pytest.fixture(autouse=True)
def application_takes_any_bytes_in_a_target(monkeypatch):
    line = rb"(?P<method>\S+) (?P<target>\S+) HTTP/(?P<http_version>\d\.\d)"
    monkeypatch.setattr("h11._readers.request_line_re", re.compile(line))
    monkeypatch.setattr("h11._events.request_target_re", re.compile(rb"\S+"))


@asynccontextmanager
async def comparing(site, path, directory):
    """Yield a function that returns the aspects in which a case differs, with Traefik's value and the gateway's."""
    async with site(path, gateway={"trusted_proxies": [PROXY]}) as it:
        (port,) = free_ports(1)
        routes = {
            "routers": {"web": {"rule": "Host(`web.service.mpreg`)", "service": "web"}},
            "services": {"web": {"loadBalancer": {"servers": [{"url": it.app.url}]}}},
        }
        (directory / "routes.yaml").write_text(json.dumps({"http": routes}))
        flags = (
            "--global.checkNewVersion=false",
            "--global.sendAnonymousUsage=false",
            "--providers.file.filename=routes.yaml",
            f"--entryPoints.web.address=127.0.0.1:{port}",
            f"--entryPoints.web.forwardedHeaders.trustedIPs={PROXY}",
        )

        async def differences(case):
            for _ in range(3):  # Traefik rarely cuts off a response that closely follows the end of an upload
                if (theirs := await observe(it.app, port, case))["< status"] != "cut off":
                    break
            ours = await observe(it.app, it.port, case)
            aspects = {*theirs, *ours} - added_headers(case)
            if theirs["< status"] != ours["< status"]:
                aspects = {"< status"}
            return {key: (theirs.get(key), ours.get(key)) for key in aspects if theirs.get(key) != ours.get(key)}

        with running(directory, "traefik", *flags):
            while not it.app.requests:
                await anyio.sleep(0.05)
                with suppress(OSError):
                    await observe(it.app, port, Case(closes=False))
            yield differences


@pytest.mark.parametrize("seed", seeds(2, 20))
async def test_the_same_arrives_of_random_messages(site, tmp_path, seed):
    rng = Random(seed)
    async with comparing(site, ("own", "hubs")[seed % 2], tmp_path) as differences:
        for number in range(150):
            case = draw(rng)
            found = {key: it for key, it in (await differences(case)).items() if key not in allowed(case)}
            assert not found, f"seed {seed}, case {number}: {found!r:.300} {case.request[:500]} {case.response[:500]}"


async def test_unusual_messages_differ_only_as_the_manual_says(site, tmp_path):
    page = Path(__file__).parents[4] / "docs/reference/gateway.md"
    manual = page.read_text().partition("## Differences from Traefik")[2]
    assert re.findall(r"^\| (.+?) \|", manual, re.MULTILINE)[1:] == list(DIFFERENCES)
    async with comparing(site, "own", tmp_path) as differences:
        for case, expected in chain(((it, {}) for it in UNUSUAL), *DIFFERENCES.values()):
            found = await differences(case)
            assert {key: ours for key, (_, ours) in found.items()} == expected, f"{case!r:.500}: {found}"
