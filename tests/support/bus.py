"""The transport `bus`, which carries frames inside this process, and nodes that have it."""

import base64
from types import SimpleNamespace
from typing import Annotated, ClassVar

import anyio
import pytest
from msgspec import Meta, Struct

from mpreg_core import Endpoint, TransportError, TransportSpec, hookimpl
from mpreg_node.plugins.discovery import load_plugins
from mpreg_node.plugins.registry import Plugins

KEYS = {"gossip_keys": [base64.b64encode(bytes(32)).decode()]}
OVER_BUS = {"global": {"transport": {"strategy": "bus"}}}


class BusOptions(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Like a broker, it may ask for a user and a password."""

    stations: tuple[str, ...] = ("bus://guest:guest@station",)
    ticket: Annotated[str, Meta(extra={"secret": True})] = ""


class Bus:
    """Carries frames inside this process, for whoever listens under an address."""

    stops: ClassVar[dict[Endpoint, Bus]] = {}

    def __init__(self, context, options):
        self.node, self.carried, self.closed = context.node, 0, anyio.Event()
        self.options = options

    async def serve(self, listen, sink, *, task_status):
        self.sink, self.listen = sink, listen
        self.stops |= dict.fromkeys(listen.values(), self)
        task_status.started(listen)
        await self.closed.wait()

    def cast(self, to, plane, frame):
        self._carry(to, plane, [frame], "datagram")

    async def send(self, to, plane, frames):
        if not self._carry(to, plane, frames, "stream"):
            self.sink.on_evidence(to, "absent")
            raise TransportError("nobody waits at this stop")

    def _carry(self, to, plane, frames, lane):
        stop = self.stops.get(to)
        if stop is not None:
            self.carried += len(frames)
            stop.sink.on_frames(plane, self.listen[plane], frames, lane)
        return stop is not None

    @classmethod
    def total(cls):
        """How many frames those have carried that still do."""
        return sum(bus.carried for bus in {*cls.stops.values()})

    async def close(self):
        for endpoint in self.listen.values():
            self.stops.pop(endpoint, None)
        self.closed.set()

    def stats(self):
        return {"frames_out": self.carried}


@pytest.fixture
def riding(node, plugins, monkeypatch):
    """Makes nodes whose plugins have the transport `bus`."""
    monkeypatch.setattr(Bus, "stops", {})
    spec = TransportSpec(name="bus", summary="Inside this process.", options=BusOptions, create=Bus)
    module = SimpleNamespace(mpreg_transports=hookimpl(lambda: [spec], specname="mpreg_transports"))
    every = Plugins([*plugins.loaded, *load_plugins(entry_points=[], extra=[("bus", module)]).loaded])

    def make(*place, security=KEYS, tiers=OVER_BUS, **more):
        made = node(*place, security=security, tiers=tiers, **more)
        made._plugins = every
        return made

    return make
