"""What a node asks its driver to do. The driver does it in this order, and the node does not wait for it."""

from typing import TypeAlias

from msgspec import Struct

from mpreg_core.contracts.events import Occurrence
from mpreg_core.ids import ClusterId, Lane, NodeId, Plane, PoolId
from mpreg_core.names import Endpoint


class Transmit(Struct, frozen=True, gc=False):
    """Put a frame on its way to each endpoint. Under pressure it may be dropped, by plane and lane, and counted."""

    to: tuple[Endpoint, ...]
    plane: Plane
    lane: Lane
    frame: bytes


class WriteRecord(Struct, frozen=True):
    """Append a record to a journal. Call `on_persisted(journal, token)` once the record is on the disk.

    Records of a journal become durable in order. A `checkpoint` replaces all records before it, at once or not at all.
    If some of these still wait for the disk, `on_persisted` may come for the checkpoint alone. A checkpoint without
    bytes ends the journal: nothing of it stays on the disk.
    """

    journal: str
    token: int
    record: bytes
    checkpoint: bool


class Invoke(Struct, frozen=True):
    """Run this node's handler of a service, then call `on_handled(call, ...)`. After `deadline_ns` nobody waits.

    If there is an `endpoint`, post the request to this URL instead: it is a cluster that is no member.
    """

    call: str
    service: str
    payload: bytes
    path: tuple[NodeId, ...]
    deadline_ns: int
    endpoint: str = ""
    client: str = ""
    trace: str = ""
    idempotent: bool = False


class Abandon(Struct, frozen=True):
    """Nobody waits for the outcome of a call any more. Stop its handler, and do not tell the outcome.

    The same call may come again at once.
    """

    call: str


class CheckHealth(Struct, frozen=True):
    """Run the health `check` of a registered cluster. Call `on_checked(cluster, error)` within `timeout_ns`."""

    cluster: ClusterId
    check: str
    timeout_ns: int


class AskOutside(Struct, frozen=True):
    """Give a question to the companion of a pool's engine. Call `on_answer(pool, answer)` for each answer.

    None: the engine has ended. End its companion.
    """

    pool: PoolId
    question: Struct | None


class Resolve(Struct, frozen=True):
    """Resolve the hosts at which the node joins. Call `on_resolved(host, addresses, error)` for each that is a name."""

    hosts: tuple[str, ...]


Action: TypeAlias = Transmit | WriteRecord | Occurrence | Invoke | Abandon | CheckHealth | AskOutside | Resolve
"""All that a driver needs to carry out. It shows an `Occurrence` to observers."""
