"""A transport made by `create(options)` runs with TLS if the node has certificates, or the node refuses to start."""

from types import SimpleNamespace

import pytest
from certificates import Files
from msgspec import Struct

from mpreg_core import ConfigError, Endpoint, Identity, TransportContext, TransportSpec, hookimpl
from mpreg_core.compat import UNNAMED_NODE, IdentifyingSink, takes_no_context
from mpreg_node.plugins.discovery import load_plugins


class Options(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    pass


def old_spec(**more):
    with pytest.warns(DeprecationWarning, match=r"use create\(context, options\)"):
        return TransportSpec(name="old", summary="Old.", options=Options, create=lambda options: "plain", **more)


@pytest.mark.parametrize(
    ("create", "is_old"),
    [
        (lambda options: None, True),
        (lambda options, tls=None: None, True),
        (lambda context, options: None, False),
        (lambda ctx, options=None: None, False),
        (lambda first, *rest: None, False),
    ],
)
def test_the_form_of_a_factory_is_found_by_its_parameters(create, is_old):
    assert takes_no_context(create) is is_old


def test_certificates_go_to_create_secure():
    spec = old_spec(create_secure=lambda options, tls: SimpleNamespace(tls=tls))
    assert spec.encrypts
    assert spec.build(TransportContext(), Options()) == "plain"
    assert spec.build(TransportContext(tls="certificates"), Options()).tls == "certificates"


@pytest.mark.slow
@pytest.mark.anyio
async def test_a_node_with_tls_refuses_a_transport_without_create_secure(node, tmp_path):
    spec = old_spec()
    plugins = load_plugins(extra=[("old", SimpleNamespace(mpreg_transports=hookimpl(lambda: [spec])))])
    sections = {"transport": {"strategy": "old"}, "security": Files(tmp_path / "tls").security()}
    with pytest.raises(ConfigError, match="the transport old does not encrypt"):
        async with node("hub", "global", "eu", plugins=plugins, **sections):
            pass


def test_a_peer_on_the_routing_plane_is_only_who_the_transport_has_reported():
    seen, peer, reader = [], Endpoint("127.0.0.1", 7), Identity("reader", "viewer")
    sink = IdentifyingSink(SimpleNamespace(on_frames=lambda *call: seen.append(call[-1]), on_closed=lambda _: None))
    sink.on_frames("routing", peer, [b"unreported"])
    sink.on_identified(peer, reader)
    sink.on_frames("routing", peer, [b"reported"])
    sink.on_closed(peer)
    sink.on_frames("routing", peer, [b"closed"])
    sink.on_frames("gossip", peer, [b"stream"])
    sink.on_frames("gossip", peer, [b"datagram"], "datagram")
    assert seen == [None, reader, None, UNNAMED_NODE, None]
