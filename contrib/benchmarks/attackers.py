"""Nodes in processes of their own, and what strangers do to them. `under_attack.py` measures it."""

import json
import os
import socket
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path

from msgspec import structs

from mpreg_core.contracts.members import Address, Member
from mpreg_core.frames.codec import encode_body, encode_frame
from mpreg_core.frames.framing import stream_batches
from mpreg_gossip_epidemic.messages import Carried, News
from mpreg_node.features.messages.records import INTEREST, InterestRecord
from mpreg_node.features.shared.notices import notice_item
from mpreg_node.kernel.frames import Hello
from mpreg_node.kernel.item_store import make_item
from mpreg_node.kernel.pool_stack import member_item
from mpreg_node.wire.channels import channel_id

PLANES = ("listen", "gossip", "membership", "consensus", "routing")
TICKS = os.sysconf("SC_CLK_TCK")
FIRST_PORT = 21_000
PORTS = {plane: FIRST_PORT + number for number, plane in enumerate(PLANES)}
GOSSIP = channel_id("mpreg", "global", "gossip", "epidemic")


class Process:
    """`mpreg run` with a configuration. Each node has its own address, so all have the same ports."""

    def __init__(self, name: str, host: str, hub: Process | None = None, **security: object) -> None:
        self.host = host
        ports = {f"{plane}_port": port for plane, port in PORTS.items()}
        config = {
            "node": {"id": name, "hub_tier": "regional" if hub else "global", "region": name, "storage": "memory"},
            "network": {"listen_host": host, **ports},
            "monitoring": {"metrics_port": FIRST_PORT + len(PLANES)},
            "security": security,
        }
        if hub is not None:
            config["node"]["parent_hub"] = "hub"  # type: ignore[index]
            config["federation"] = {"peers": {"hub": {"host": hub.host, **ports}}}
        with tempfile.NamedTemporaryFile("w", prefix="under-attack-", suffix=".json", delete=False) as file:
            json.dump(config, file)
        self._config = Path(file.name)
        command = (str(Path(sys.executable).with_name("mpreg")), "run", "--config", file.name)
        self._process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        while not self._answers("/readyz"):
            if self._process.poll() is not None:
                raise SystemExit(f"the node ended: try `mpreg validate --config {file.name}`")
            time.sleep(0.1)

    def _answers(self, path: str) -> bool:
        with suppress(OSError):
            self.get(path)
            return True
        return False

    def get(self, path: str) -> str:
        """What the HTTP API, or the page of metrics, answers."""
        port = FIRST_PORT + len(PLANES) if path == "/metrics" else PORTS["listen"]
        with urllib.request.urlopen(f"http://{self.host}:{port}{path}", timeout=30) as answer:
            return str(answer.read().decode())

    def livez_ms(self) -> float:
        """How long the health route takes: the median of 20 times."""
        taken = []
        for _ in range(20):
            begun = time.perf_counter()
            self.get("/livez")
            taken.append(1000 * (time.perf_counter() - begun))
        return statistics.median(taken)

    def cpu_s(self) -> float:
        """Processor time so far."""
        fields = Path(f"/proc/{self._process.pid}/stat").read_text().rsplit(")", 1)[1].split()
        return (int(fields[11]) + int(fields[12])) / TICKS

    def memory_mb(self) -> float:
        """Memory in use."""
        lines = Path(f"/proc/{self._process.pid}/status").read_text().splitlines()
        return next(int(line.split()[1]) for line in lines if line.startswith("VmRSS")) / 1024

    def suspected(self) -> int:
        """How often it suspected a member."""
        lines = [line for line in self.get("/metrics").splitlines() if 'change="suspect"' in line]
        return round(sum(float(line.split()[-1]) for line in lines))

    def stop(self) -> None:
        """End it."""
        self._process.kill()
        self._process.wait()
        self._config.unlink()


def flood(to: tuple[str, int], datagram: bytes, sources: Sequence[str], rate: int, seconds: float) -> None:
    """Send so many datagrams a second, from one address after the other."""
    sockets = [socket.socket(type=socket.SOCK_DGRAM) for _ in sources]
    for each, source in zip(sockets, sources, strict=True):
        each.bind((source, 0))
    begun, sent = time.monotonic(), 0
    while (now := time.monotonic() - begun) < seconds:
        while sent < now * rate:
            sockets[sent % len(sockets)].sendto(datagram, to)
            sent += 1
        time.sleep(0.00005)
    for each in sockets:
        each.close()


def open_half(to: tuple[str, int], sources: Sequence[str], count: int, first: bytes) -> list[socket.socket]:
    """So many connections that begin to say something, and do not go on."""
    held = []
    for number in range(count):
        held.append(socket.socket())
        held[-1].settimeout(0.5)
        with suppress(OSError):  # refused, or not accepted any more
            held[-1].bind((sources[number % len(sources)], 0))
            held[-1].connect(to)
            held[-1].sendall(first)
    return held


def pour(to: tuple[str, int], frame: Callable[[int], bytes], seconds: float) -> None:
    """Send frames on one connection, as fast as they are taken."""
    number, end = 0, time.monotonic() + seconds
    with socket.create_connection(to, timeout=seconds) as connection, suppress(OSError):
        while time.monotonic() < end:
            connection.sendall(b"".join(stream_batches([frame(number)])))
            number += 1


MEMBER = Member(
    id="x", incarnation=1, status="alive", tier="regional", region="x", address=Address("127.0.0.1", 1, 1, 1, 1),
    started_ms=1,
)  # fmt: skip


def members(number: int, **changes: object) -> bytes:
    """Gossip of a hundred members that do not exist."""
    made = [structs.replace(MEMBER, id=f"x{number}-{each}", **changes) for each in range(100)]
    items = [Carried(member_item(each, "x", round(1000 * time.time())), 1) for each in made]
    return encode_frame(GOSSIP, "x", encode_body(News(tuple(items))))


def long_texts(number: int) -> bytes:
    """A member whose version takes 900 KB."""
    member = structs.replace(MEMBER, id=f"x{number}", version=f"{number}" + "v" * 250_000)
    return encode_frame(GOSSIP, "x", encode_body(News((Carried(member_item(member, "x", 1), 1),))))


def messages(number: int) -> bytes:
    """A message that nobody wants."""
    item = make_item("e", os.urandom(100_000), "x", round(1000 * time.time()), 1, kept=False)
    return encode_frame(GOSSIP, "x", encode_body(News((Carried(item, 1),))))


def wishes(number: int) -> bytes:
    """Nodes that do not exist want messages."""
    now_ms = round(1000 * time.time())
    wanted = tuple((f"{each}", "x") for each in range(256))
    records = [InterestRecord(f"x{number}-{each}", now_ms, 1, groups=wanted) for each in range(100)]
    items = [Carried(notice_item(INTEREST, record, now_ms), 1) for record in records]
    return encode_frame(GOSSIP, "x", encode_body(News(tuple(items))))


def hellos(number: int) -> bytes:
    """A node that does not exist wants to join."""
    member = structs.replace(MEMBER, id=f"x{number}")
    return encode_frame(0, member.id, encode_body(Hello("mpreg", member, "global", 1)))


ON_ONE_CONNECTION: dict[str, tuple[str, Callable[[int], bytes]]] = {
    "false members": ("gossip", members),
    "false members with long tags": ("gossip", lambda n: members(n, tags={f"{n}-{k}": "v" * 110 for k in range(16)})),
    "members that left": ("gossip", lambda n: members(n, status="left")),
    "members with a long version": ("gossip", long_texts),
    "messages": ("gossip", messages),
    "subscribers that do not exist": ("gossip", wishes),
    "nodes that say hello": ("membership", hellos),
}
"""What a stranger says: the port, and the frames by number."""
