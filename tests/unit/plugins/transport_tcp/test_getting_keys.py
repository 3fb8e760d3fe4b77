"""A federation gets keys, and then certificates, one node after another: neighbours on that way always talk."""

import base64
from collections.abc import Callable
from functools import partial
from itertools import pairwise
from typing import Any

import anyio
import pytest
from certificates import files

from mpreg_core import Endpoint, TransportContext, TransportError
from mpreg_core.frames.framing import stream_batches
from mpreg_node.config.load import read_config
from mpreg_node.security.certificates import certificates_of
from mpreg_transport_tcp.options import TcpOptions
from mpreg_transport_tcp.plugin import SPEC

__all__ = ["files"]

pytestmark = pytest.mark.anyio

KEY, OTHER = (base64.b64encode(bytes((number,)) * 32).decode() for number in (1, 2))
ALL = {plane: Endpoint("127.0.0.1", 0) for plane in ("gossip", "routing")}

Made = Callable[..., Any]


@pytest.fixture
def secured(serve: Any, files: Any) -> Made:
    """`async with secured(gossip_keys=[KEY]) as node`: a transport as this section `security` wants it."""

    def serving(node: str = "hub", federation: str = "mpreg", **security: object) -> Any:
        if "tls_enabled" in security:
            security = files.security(node, **security)
        elif "ca_file" in security:
            security = security | {"ca_file": files.ca}
        data = {"node": {"id": node, "hub_tier": "global"}, "federation": {"name": federation}, "security": security}
        config, problems = read_config(data=data, env={})
        assert not problems
        tls = certificates_of(config)
        create = partial(SPEC.create, TransportContext(tls=tls), TcpOptions())
        return serve(ALL, create=create)

    return serving


STEPS: list[dict[str, Any]] = [
    {},
    {"gossip_keys": [KEY], "gossip_keys_optional": True, "ca_file": "of the certificates"},
    {"gossip_keys": [KEY], "tls_enabled": True, "tls_optional": True},
    {"gossip_keys": [KEY], "tls_enabled": True},
]
CERTIFICATES_ALONE: list[dict[str, Any]] = [{}, {"tls_enabled": True, "tls_optional": True}, {"tls_enabled": True}]
NEW_KEY: list[dict[str, Any]] = [{"gossip_keys": keys} for keys in ([KEY], [KEY, OTHER], [OTHER, KEY], [OTHER])]


@pytest.mark.slow
@pytest.mark.parametrize(
    "way", [STEPS, CERTIFICATES_ALONE, NEW_KEY], ids=["keys first", "certificates alone", "new key"]
)
async def test_each_step_talks_with_the_one_before_in_both_directions(secured: Made, way: list[dict[str, Any]]) -> None:
    for before, after in [*pairwise(way), *((step, step) for step in way)]:
        async with secured("one", **before) as one, secured("two", **after) as two:
            await one.send(two.gossip, b"hello")
            await two.send(one.gossip, b"well")
            for node, heard in ((two, b"hello"), (one, b"well")):
                await node.sink.until(lambda node=node, heard=heard: node.sink.bodies == [heard])


@pytest.mark.slow_except_first
@pytest.mark.parametrize(
    ("stranger", "why"),
    [
        ({}, "tls"),
        ({"gossip_keys": [OTHER]}, "certificate"),
        ({"tls_enabled": True}, "certificate"),
        ({"gossip_keys": [KEY], "federation": "moon"}, "certificate"),
    ],
    ids=["no key", "another key", "a certificate", "another federation"],
)
async def test_who_has_not_the_key_is_no_node(secured: Made, stranger: dict[str, Any], why: str) -> None:
    async with secured(gossip_keys=[KEY]) as node, secured(**stranger) as other:
        for sender, to in ((other, node), (node, other)):
            try:
                await sender.send(to.gossip, b"hello")
            except TransportError:
                continue
        await node.sink.until(lambda: bool(node.sink.drops))
        assert {reason for plane, reason, *_ in node.sink.drops} == {why}
        assert (node.sink.frames, [frame for frame in other.sink.frames if stranger]) == ([], [])


@pytest.mark.slow
async def test_a_client_needs_no_key_and_is_no_node(secured: Made) -> None:
    async with secured(gossip_keys=[KEY]) as hub, secured(gossip_keys=[KEY]) as node:
        async with await anyio.connect_tcp(*hub.at["routing"]) as client:
            await client.send(b"".join(stream_batches([b"hello"])))
            await hub.sink.until(lambda: hub.sink.bodies == [b"hello"])
        await node.transport.send(hub.at["routing"], "routing", [b"well"])
        await hub.sink.until(lambda: len(hub.sink.frames) == 2)
        assert [identity and identity.node for identity in hub.sink.shown] == [None, "hub"]
