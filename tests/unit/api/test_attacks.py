"""Attacks on real nodes. A datagram that somebody else made is dropped and counted with its reason; the nodes go on.

The attacker hears what two nodes say to each other. In the second table, it also has the key of the federation.
"""

import base64
from contextlib import asynccontextmanager

import anyio
import pytest
from real_nodes import until

from mpreg_core.frames.codec import encode_body, encode_frame
from mpreg_core.limits import DATAGRAM_BYTES_MAX
from mpreg_detector_swim.messages import Ack
from mpreg_node.security.datagram_cipher import NUMBER, DatagramCipher
from mpreg_node.wire.channels import channel_id

pytestmark = pytest.mark.anyio

KEY, OTHER = bytes(32), bytes((1,)) * 32
SECURITY = {"gossip_keys": [base64.b64encode(KEY).decode()]}


def swim(sender, pool="global", federation="mpreg"):
    """An answer to a probe, as a member of a pool says it."""
    return encode_frame(channel_id(federation, pool, "failure_detector", "swim"), sender, encode_body(Ack(1, 1)))


HEARD = {
    "forged": (lambda heard: heard[:-1] + bytes((heard[-1] ^ 1,)), "forged"),
    "truncated": (lambda heard: heard[: len(heard) // 2], "forged"),
    "oversized": (lambda heard: heard + bytes(DATAGRAM_BYTES_MAX), "oversized"),
    "replayed": (lambda heard: heard, "repeated"),
    "sealed with a wrong key": (
        lambda heard: DatagramCipher((OTHER,), "mpreg").seal("membership", swim("r")),
        "forged",
    ),
    "downgraded to a plain frame": (lambda heard: swim("r"), "unsealed"),
}
"""Attack -> what it makes of a datagram from `r` to `g`, and why `g` drops it."""

INSIDE = {
    "of a wrong federation": (swim("r", federation="moon"), "unknown_channel"),
    "of a wrong tier": (swim("r", pool="regional:us"), "unknown_channel"),
    "in the name of a member": (swim("r"), "not_sealed"),
    "in the name of its receiver": (swim("g"), "own_id"),
}
"""Attack -> a frame from somebody who has the federation's key and is no member, and why `g` drops it."""


@asynccontextmanager
async def pair(node):
    """`g` and `r`, and what `r` has sent to the membership port of `g`."""
    membership, heard = {"probe_interval": 0.1, "probe_timeout": 0.5}, []
    above = node("g", "global", "us", membership=membership, security=SECURITY)
    async with above as g:
        below = node("r", "regional", "us", above, membership=membership, security=SECURITY)
        async with below as r:
            cast = below.driver.transport.cast

            def overheard(to, plane, datagram):
                if plane == "membership":
                    heard.append(datagram)
                cast(to, plane, datagram)

            below.driver.transport.cast = overheard
            await until(lambda: len(g.members()) == 2 and r.ready() and heard)
            await until(lambda: (heard[-1][NUMBER], "membership") in above.driver.seals._known)
            yield above, below, heard
            assert {view.member.status for each in (g, r) for view in each.members()} == {"alive"}


async def dropped_by(runner, datagram, reason, answer=lambda question: ()):
    """Send a datagram, and what `answer` makes of each question, until the node has dropped something for a reason."""
    key = ("mpreg_frames_dropped_total", (("plane", "membership"), ("reason", reason)))
    counters = runner.driver.core.state.counters
    before = counters.get(key, 0)
    endpoint = runner.endpoints["membership"]
    async with await anyio.create_connected_udp_socket(*endpoint) as attacker, anyio.create_task_group() as tasks:

        async def converse():
            async for question in attacker:
                for each in answer(question):
                    await attacker.send(each)

        tasks.start_soon(converse)
        await attacker.send(datagram)
        await until(lambda: counters.get(key, 0) > before)
        tasks.cancel_scope.cancel()


async def test_whoever_hears_datagrams_makes_nothing_of_them(node):
    async with pair(node) as (g, r, heard):
        for make, reason in HEARD.values():
            await dropped_by(g, make(heard[-1]), reason)
        await dropped_by(r, heard[-1], "own_id")  # reflected


@pytest.mark.slow
async def test_whoever_has_the_key_of_the_federation_is_no_member_yet(node):
    async with pair(node) as (g, *_):
        for frame, reason in INSIDE.values():
            seals = DatagramCipher((KEY,), "mpreg")
            datagram = seals.seal("membership", frame)
            await dropped_by(g, datagram, reason, answer=lambda asked, by=seals: by.open("membership", [asked]).answers)


@pytest.mark.slow
async def test_a_key_that_is_a_path_is_a_key_and_no_file(node, tmp_path):
    keys = ["../../evil", "/tmp/evil", "..", "evil\\..\\evil"]
    async with node("g", "global", "us", durable=True) as hub:
        for key in keys:
            await hub.state.put(key, 1, scope="federation")
            assert (await hub.state.get(key, scope="federation")).value == 1
    assert list(tmp_path.rglob("*evil*")) == []
    assert {path.name for path in tmp_path.iterdir()} == {"data"}
