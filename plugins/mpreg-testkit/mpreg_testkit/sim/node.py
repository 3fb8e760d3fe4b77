"""A node in the simulator: the real `NodeCore`, and what the world keeps beside it."""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from msgspec import Struct

from mpreg_core import MpregError, NodeId, Occurrence
from mpreg_node.features.node_core import NodeCore
from mpreg_node.kernel.actions import Invoke, WriteRecord
from mpreg_node.kernel.bindings import NodeSettings, PartsOf
from mpreg_testkit.sim.application import Application
from mpreg_testkit.sim.disk import Disk

Handler = Callable[[Invoke], tuple[str, bytes]]
"""A service's handler in the simulator: (error code or empty, payload)."""

Answer = Callable[[Any], None]
"""Takes the outcome of a command."""


@dataclass(eq=False)
class SimNode:
    """One node. `events` since it was started, `results` by the numbers that `World.ask` gave.

    `checks` is what health checks find, by instance. `handling_s` is how long a request takes, by the endpoint of an
    application, or by the service of a handler. The default is 0.1 ms. An endpoint in `applications` has slots and
    a queue instead, and echoes the payload.
    """

    id: NodeId
    settings: NodeSettings
    parts_of: PartsOf
    core: NodeCore
    alive: bool = True
    paused: bool = False
    life: int = 0
    due_ns: int | None = None
    wanted_ns: int = 0
    events: list[Occurrence] = field(default_factory=list)
    results: dict[int, Struct | MpregError | None] = field(default_factory=dict)
    handlers: dict[str, Handler] = field(default_factory=dict)
    checks: dict[str, str] = field(default_factory=dict)
    disk: Disk = field(default_factory=Disk)
    unwritten: deque[WriteRecord] = field(default_factory=deque)
    waiting: list[Callable[[], None]] = field(default_factory=list)
    drift: float = 0.0
    drift_since_ns: int = 0
    offset_ns: int = 0
    jumped_ns: int = 0
    instant_ns: int = 0
    steps: int = 0
    frames_sent: int = 0
    name: bytes = b""
    bytes_sent: int = 0
    handling_s: dict[str, float] = field(default_factory=dict)
    applications: dict[str, Application] = field(default_factory=dict)
