"""Actions: the output of a step. The driver executes them in order, and the node does not wait for them."""

from typing import Any

from msgspec import Struct, structs

from mpreg_client.wire.frames import RequestEnvelope
from mpreg_core.api.clusters import HealthCheck
from mpreg_core.contracts.events import Occurrence
from mpreg_core.ids import ClusterId, Lane, NodeId, Plane, PoolId
from mpreg_core.names import Endpoint


class Transmit(Struct, frozen=True, gc=False):
    """Send a frame to each endpoint. Under pressure it may be dropped; drops are counted by plane and lane."""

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
    """Run this node's handler of a service, then call `on_handled(call, ...)`. Nobody waits after `deadline_ns`.

    If `endpoint` is set, post the request to that URL instead. It belongs to a registered application.
    `rest` has the fields of the envelope that have no attribute here.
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
    rest: tuple[Any, ...] = (0,)

    @staticmethod
    def of(
        call: str,
        service: str,
        it: RequestEnvelope,
        path: tuple[NodeId, ...],
        deadline_ns: int,
        endpoint: str,
        *,
        idempotent: bool,
    ) -> Invoke:
        """Return the action that carries an envelope to its handler."""
        payload, budget_ms, client, trace, *later = structs.astuple(it)
        return Invoke(
            call, service, payload, path, deadline_ns, endpoint, client, trace, idempotent, (budget_ms, *later)
        )

    def envelope(self) -> RequestEnvelope:
        """Return the envelope."""
        return RequestEnvelope(self.payload, self.rest[0], self.client, self.trace, *self.rest[1:])


class Abandon(Struct, frozen=True):
    """Cancel the handler of a call, and do not report its outcome. The same call may be invoked again at once."""

    call: str


class PassPart(Struct, frozen=True):
    """Give a part of a call to this node's own program: to its handler, or to its caller."""

    call: str
    payload: bytes
    has_items: bool
    is_for_handler: bool


class CheckHealth(Struct, frozen=True):
    """Run the health `check` of a registered instance. Call `on_checked(cluster, error)` within `timeout_ns`.

    One of `Cluster.checks` has a `definition`. For that, call `on_checked(cluster, output, poll, status)`, and add the
    `models` if it has found a list of them.
    """

    cluster: ClusterId
    check: str
    timeout_ns: int
    definition: HealthCheck | None = None
    poll: int = 0


class AskOutside(Struct, frozen=True):
    """Pass a request to the companion of a pool's consensus engine. Call `on_answer(pool, answer)` for each response.

    A `question` of None means that the engine has ended: stop its companion.
    """

    pool: PoolId
    question: Struct | None


class Resolve(Struct, frozen=True):
    """Resolve the hosts at which the node joins. Call `on_resolved(host, addresses, error)` for each that is a name."""

    hosts: tuple[str, ...]


type Action = Transmit | WriteRecord | Occurrence | Invoke | Abandon | PassPart | CheckHealth | AskOutside | Resolve
"""Everything that a driver must execute. It passes an `Occurrence` to observers."""
