"""Entry point: the spec of `tcp`."""

from collections.abc import Sequence

from mpreg_core import Transport, TransportContext, TransportSpec, hookimpl
from mpreg_transport_tcp.options import TcpOptions


def create(context: TransportContext, options: TcpOptions) -> Transport:
    """Build the transport of one node."""
    from mpreg_transport_tcp.transport import TcpTransport  # imported by the nodes that run it

    return TcpTransport(options, context.tls, dual_stack=context.dual_stack)


SPEC = TransportSpec(
    name="tcp",
    summary="Carries messages by TCP and UDP, with one port for each plane.",
    options=TcpOptions,
    create=create,
    proves_source=True,
    encrypts=True,
)


@hookimpl
def mpreg_transports() -> Sequence[TransportSpec[TcpOptions]]:
    """The transport `tcp`."""
    return (SPEC,)
