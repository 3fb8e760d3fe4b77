"""Entry point: the spec of `nats`."""

from collections.abc import Sequence
from typing import cast

from mpreg_core import Transport, TransportContext, TransportSpec, hookimpl
from mpreg_transport_nats.options import NatsOptions


def create(context: TransportContext, options: NatsOptions) -> Transport:
    """Build the transport of one node."""
    from mpreg_transport_nats.transport import NatsTransport  # imported by the nodes that run it

    return cast("Transport", NatsTransport(context, options))  # it leaves out `change`, as a transport may


SPEC = TransportSpec(
    name="nats",
    summary="Carries messages over NATS servers, so no node connects to another.",
    options=NatsOptions,
    create=create,
    backends=("asyncio",),
)


@hookimpl
def mpreg_transports() -> Sequence[TransportSpec[NatsOptions]]:
    """The transport `nats`."""
    return (SPEC,)
