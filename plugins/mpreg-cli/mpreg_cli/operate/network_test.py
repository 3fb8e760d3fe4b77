"""`mpreg network-test`: whether a node can be reached from here, which node it is, and how far each plane's port is.

It asks on a gossip or membership port which node listens there. The node answers anybody, so this works before the
caller is a member. If the node has keys or a certificate, it answers only nodes, so the caller shows what a node has.
Then it probes each UDP port with the token of that question, and repeats the question until it fills large packets.
"""

import secrets
import socket
import ssl
import time
from typing import TYPE_CHECKING, Annotated, NamedTuple

import typer

from mpreg_cli.common.http import Answer
from mpreg_cli.common.options import ConfigOption
from mpreg_cli.common.output import Asked, write
from mpreg_cli.common.render import Rows, facts, millis, stack
from mpreg_cli.operate.udp_probe import udp_answers
from mpreg_cli.program.exits import DONE, NO, REFUSED, UNREACHABLE, fail
from mpreg_cli.program.options import OutputOption
from mpreg_cli.program.progress_bar import waiting

if TYPE_CHECKING:
    from rich.console import RenderableType

    from mpreg_core import Family, Member, Plane
    from mpreg_node.security.datagram_cipher import DatagramCipher

FAMILY_OF: dict[Plane, Family] = {
    "gossip": "gossip",
    "membership": "failure_detector",
    "consensus": "consensus",
    "routing": "routing",
}
"""Plane -> the family of strategies that speaks there."""

UDP_WORDS = {True: "yes", False: "no answer", None: None}

LARGE_BYTES = 10_000
"""More than fits into one packet, also with jumbo frames."""

LARGE_LOST = (
    "small packets pass, and large ones are lost: compare the MTU of both machines with the path MTU, and allow ICMP "
    "in the firewalls"
)

CHUNK_BYTES = 64 * 1024
TLS_RECORDS = (b"\x15\x03", b"\x16\x03")
"""The first bytes of a TLS server's response to bytes that are not TLS (RFC 8446, 5.1)."""


class Files(NamedTuple):
    """A certificate, its key, and the CA that verifies the node. Any of them may be empty.

    Without a certificate, the `config` of a node has one, or keys.
    """

    cert: str
    key: str
    ca: str
    config: str | None = None


class Ended(Exception):
    """The port takes no questions; the text says what it seems to be. `speaks_tls`: TLS may help."""

    def __init__(self, text: str, *, speaks_tls: bool = False) -> None:
        super().__init__(text)
        self.speaks_tls = speaks_tls


def command(
    target: Annotated[str, typer.Option(metavar="HOST:PORT", help="A node's gossip or membership port.")],
    config: ConfigOption = None,
    cert_file: Annotated[
        str, typer.Option(metavar="FILE", help="With TLS: a node's certificate, if --config has none.")
    ] = "",
    key_file: Annotated[str, typer.Option(metavar="FILE", help="With TLS: its key.")] = "",
    ca_file: Annotated[
        str, typer.Option(metavar="FILE", help="With TLS: the federation's CA. Default: MPREG_CA_FILE.")
    ] = "",
    timeout: Annotated[float, typer.Option(metavar="SECONDS", min=0.1, max=60, help="Timeout of each probe.")] = 3.0,
    output: OutputOption = None,
) -> None:
    """Test whether this machine reaches a node: each port by TCP and UDP, its round trip, TLS and versions.

    Example: mpreg network-test --target regional-hub-us-east:8081
    """
    host, _, port = target.rpartition(":")
    if not host or not port.isdigit() or not 0 < int(port) < 65_536:
        raise typer.BadParameter(f"expected HOST:PORT, got {target!r}", param_hint="--target")
    host = host.strip("[]")
    with waiting(f"testing {target}"):
        answer = look(host, int(port), Files(cert_file, key_file, ca_file, config), timeout)
    write(answer, draw, Asked("", "", output))
    is_open = all(plane["reachable"] and plane["udp"] is not False for plane in answer["planes"])
    raise SystemExit(DONE if answer["node"] and is_open and not answer["problem"] else NO)


def look(host: str, port: int, files: Files, timeout_s: float) -> Answer:
    """Run all probes. Exit the program if nothing listens on the port."""
    from mpreg_core import PLANES, WIRE_VERSION, Endpoint

    reached = reach(host, port, timeout_s)
    if reached["error"]:
        fail(f"cannot reach {Endpoint(host, port)}: {reached['error']}", UNREACHABLE)
    tls, member, why, token = None, None, "", secrets.randbits(63)
    try:
        member = ask(host, port, None, timeout_s, token)
    except Ended as error:
        why = str(error)
        if error.speaks_tls:
            tls, member, why = ask_secured(host, port, files, timeout_s, token)
    answer = {"target": str(Endpoint(host, port)), "tls": tls, "wire": None, "node": None, "problem": why or None}
    if member is None:
        return answer | {"planes": [{"plane": None, "port": port, "speaks": None, **reached, "udp": None}]}
    speaks = {each.family: f"{each.strategy}/{each.wire_max}" for each in member.speaks}
    planes = [
        {"plane": plane, "port": at, "speaks": speaks.get(FAMILY_OF[plane]), **reach(host, at, timeout_s)}
        for plane in PLANES
        for at in (member.address.port(plane),)
    ]
    seals = _own_seals(files.config) if tls and (files.config or not files.cert) else None
    udp = udp_answers(host, member, token, seals, timeout_s)
    planes = [each | {"udp": udp.get(plane)} for plane, each in zip(PLANES, planes, strict=True)]
    if silent := [str(member.address.port(plane)) for plane, answers in udp.items() if not answers]:
        why = f"UDP gets no response on port {', '.join(silent)}: a firewall drops it in one direction or both"
        unsealed = ", or the node has keys and needs --config" if tls and seals is None else ""
        answer["problem"] = f"{why}{unsealed}; nodes use TCP instead"
    context = (_own_context(files) or _context_of(files)) if tls else None
    if not carries_large_packets(host, port, context, timeout_s, token):
        answer["problem"] = LARGE_LOST
    node = {"id": member.id, "hub_tier": member.tier, "region": member.region, "version": member.version}
    return answer | {"wire": WIRE_VERSION, "node": node, "planes": planes}


def reach(host: str, port: int, timeout_s: float) -> dict[str, object]:
    """Check that a port accepts connections, and measure the round-trip time by the TCP handshake."""
    from mpreg_core.sockets import reason_of

    began = time.perf_counter()
    try:
        socket.create_connection((host, port), timeout_s).close()
    except OSError as error:
        return {"reachable": False, "round_trip_ms": None, "error": reason_of(error)}
    return {"reachable": True, "round_trip_ms": round((time.perf_counter() - began) * 1000, 3), "error": None}


def ask_secured(
    host: str, port: int, files: Files, timeout_s: float, token: int
) -> tuple[str | None, Member | None, str]:
    """The version of TLS, and the node if it answers with this certificate, else why not."""
    from mpreg_client.connection.remedies import explain
    from mpreg_core import ConfigError
    from mpreg_core.sockets import reason_of

    version = None
    own = _own_context(files)
    try:
        context = own or _context_of(files)
        with socket.create_connection((host, port), timeout_s) as plain, context.wrap_socket(plain) as secured:
            version = secured.version()
        return version, ask(host, port, context, timeout_s, token), ""
    except ConfigError as error:
        return version, None, str(error)
    except (OSError, Ended) as error:
        if isinstance(error, ssl.SSLCertVerificationError) and own is None:
            return version, None, explain(error)
        if isinstance(error, TimeoutError):  # the port has just answered a short question, and a handshake is long
            return version, None, f"the TLS handshake hangs: {LARGE_LOST}"
        why = reason_of(error) if isinstance(error, OSError) else str(error)
        if not files.cert and own is None:
            why += "; the node accepts only nodes: pass --config, or --cert-file and --key-file"
        return version, None, why


def _own_context(files: Files) -> ssl.SSLContext | None:
    """Return the TLS settings of a node with this configuration. None if it has no credentials, or with `cert`."""
    from mpreg_cli.operate.security.config_in_force import load_in_force
    from mpreg_core import ConfigError
    from mpreg_node import certificates_of

    if files.cert:
        return None
    try:
        certificates = certificates_of(load_in_force(files.config))
    except ConfigError as error:
        fail(str(error), REFUSED)
    return certificates.outgoing() if certificates is not None else None


def _own_seals(config: str | None) -> DatagramCipher | None:
    from mpreg_cli.operate.security.config_in_force import load_in_force
    from mpreg_core import ConfigError
    from mpreg_node.assembly import seals_of

    try:
        return seals_of(load_in_force(config))
    except ConfigError as error:
        fail(str(error), REFUSED)


def _context_of(files: Files) -> ssl.SSLContext:
    """Return the context of the options and the `MPREG_*` variables. Without a CA, it accepts any node."""
    from mpreg_cli.common.credentials import usable_tls
    from mpreg_core.sockets import check_pem_sizes

    shared, _ = usable_tls(files.ca, files.cert, files.key)
    if shared is not None:
        return shared
    check_pem_sizes(files.cert, files.key)
    context = ssl.create_default_context()
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    if files.cert:
        context.load_cert_chain(files.cert, files.key or None)
    return context


def ask(host: str, port: int, context: ssl.SSLContext | None, timeout_s: float, token: int) -> Member:
    """Ask which node listens at a port. Raises `Ended` if the answer is none, or none comes."""
    from mpreg_core import Framer, ProtocolError, one_batch
    from mpreg_core.sockets import reason_of
    from mpreg_node import member_in, question_frame

    framer, first = Framer(), b""
    try:
        with socket.create_connection((host, port), timeout_s) as plain:
            connected = context.wrap_socket(plain) if context is not None else plain
            with connected:
                connected.sendall(one_batch([question_frame(token)]))
                while chunk := connected.recv(CHUNK_BYTES):
                    first = first or chunk
                    if first.startswith(TLS_RECORDS):
                        raise Ended("it expects TLS", speaks_tls=True)
                    if first.startswith(b"HTTP/"):
                        raise Ended("an HTTP server listens there: use the node's gossip or membership port")
                    for frame in framer.feed(chunk):
                        return member_in(frame, token)
                    if framer.fault:
                        raise Ended("its response is not that of an mpreg node")
    except TimeoutError:
        raise Ended("no mpreg node responds there: use its gossip or membership port") from None
    except OSError as error:
        raise Ended(reason_of(error), speaks_tls=context is None) from None
    except ProtocolError as error:
        raise Ended(f"the node uses another wire version: {error}") from None
    raise Ended("it closed the connection", speaks_tls=context is None)


def carries_large_packets(host: str, port: int, context: ssl.SSLContext | None, timeout_s: float, token: int) -> bool:
    """False if many questions at once, or their answers, get stuck, as they do on a line with a smaller MTU."""
    from mpreg_core import Framer, one_batch
    from mpreg_node import question_frame

    question, framer = question_frame(token), Framer()
    unanswered = LARGE_BYTES // len(question)
    try:
        with socket.create_connection((host, port), timeout_s) as plain:
            connected = context.wrap_socket(plain) if context is not None else plain
            with connected:
                connected.sendall(one_batch([question] * unanswered))
                while unanswered > 0 and (chunk := connected.recv(CHUNK_BYTES)):
                    unanswered -= len(framer.feed(chunk))
    except OSError as error:
        return not isinstance(error, TimeoutError)
    return True


def draw(answer: Answer) -> RenderableType:
    """The node's facts, then a row per plane."""
    node = answer["node"] or {}
    about = {
        "target": answer["target"],
        "node": node.get("id"),
        "tier": node.get("hub_tier"),
        "region": node.get("region"),
        "version": node.get("version"),
        "wire version": answer["wire"],
        "TLS": answer["tls"] or "no",
        **({"problem": answer["problem"]} if answer["problem"] else {}),
    }
    planes = Rows(
        ("PLANE", "PORT", "TCP", "UDP", "ROUND TRIP", "SPEAKS"),
        (
            (
                each["plane"],
                each["port"],
                each["error"] or "yes",
                UDP_WORDS[each["udp"]],
                millis(each["round_trip_ms"]),
                each["speaks"],
            )
            for each in answer["planes"]
        ),
        right=("PORT", "ROUND TRIP"),
    )
    return stack(facts(about), planes)
