"""The internal services that every node has under the prefix `mpreg.`, and their calls.

The fields of a call are the arguments of the method that it stands for. Fields are only ever appended, with defaults.
"""

from typing import Annotated, Any, cast

import msgspec

from mpreg_client.values.changes import check_unchanged
from mpreg_client.values.encoding import NOT_ENCODED, check_plain, explain, plain_other
from mpreg_client.values.exclusions import without_excluded
from mpreg_client.wire.arguments import check_texts
from mpreg_client.wire.instance_checks import check_reason
from mpreg_core.api.clusters import Cluster, Coordinates
from mpreg_core.api.members import Happening
from mpreg_core.api.messages import Json
from mpreg_core.api.state import Consistency, PolicyName, Scope, StateChange, StateEntry
from mpreg_core.errors import InvalidInputError
from mpreg_core.frames.numbers import Natural, Seconds
from mpreg_core.limits import CHECK_OUTPUT_BYTES_MAX

ECHO, PROPOSE, DISCOVER, CLUSTERS = "mpreg.echo", "mpreg.propose", "mpreg.discover", "mpreg.clusters"
GET, LIST, WATCH, PUT, DELETE, RENEW = (f"mpreg.{verb}" for verb in ("get", "list", "watch", "put", "delete", "renew"))
MEMBERS, EVENTS, TAKE = "mpreg.members", "mpreg.events", "mpreg.take"
CATALOG, CATALOG_PART = "mpreg.catalog", "mpreg.catalog.part"
CATALOG_GATHER, CATALOG_HUBS = "mpreg.catalog.gather", "mpreg.catalog.hubs"
"""Their calls are in `catalog.py`. Only nodes ask the last two."""

CATALOG_LOCATION = "mpreg.catalog.location"
"""A node's region and host, for the nodes outside its pools."""

LEASE_AGES = "mpreg.locks.ages"
"""Where a voter asks another one how long leases have run."""

DROPPED = "mpreg.operations.dropped"
"""Where a client reports messages that its program read too slowly."""

READS = frozenset((CATALOG, CATALOG_PART, DISCOVER, DROPPED, EVENTS, GET, LIST, MEMBERS, WATCH))
"""Clients with the role `viewer` may ask these, as over HTTP."""

QUEUES = "mpreg.queues"
"""For the calls about queues that are answered at once. Nodes with the distribution `mpreg-queues` have it."""

WORK = "mpreg.queues.work"
"""Where workers ask for jobs. `jobs.py` has the calls about queues."""

BY_GRANTS = READS | {CLUSTERS, DELETE, ECHO, PROPOSE, PUT, QUEUES, RENEW, TAKE, WORK}
"""Roles with grants may ask these: the hub decides by the call's arguments. All others need the role `operator`."""

GATEWAY_PICK, GATEWAY_REPORT = "mpreg.gateway.pick", "mpreg.gateway.report"
GATEWAY_TUNNEL, GATEWAY_STREAM = "mpreg.gateway.tunnel", "mpreg.gateway.stream"
GATEWAY = frozenset((GATEWAY_PICK, GATEWAY_REPORT, GATEWAY_TUNNEL, GATEWAY_STREAM))
"""The calls of an HTTP gateway to the hubs. The distribution `mpreg-gateway` has them."""

WAITS = frozenset((EVENTS, GATEWAY_STREAM, TAKE, WATCH, WORK))
"""The long polls. Their duration says nothing about a node, so no metric has it."""

GATHERS = frozenset((CATALOG_GATHER, CATALOG_HUBS, CATALOG_LOCATION, CATALOG_PART))
"""Nodes ask each other these for the catalog."""

NEVER_REPEATED = frozenset((GATEWAY_STREAM,))
"""No node keeps the replies of these for deduplication."""

LAYOUT = "mpreg.operations.layout"
"""Returns a hub's pools and services, for the cost of failures."""

CALLS = "mpreg.operations.calls"
"""Returns the counts of the recent calls that began at a node."""

SECURITY_TUNNEL, SECURITY_ISSUERS = "mpreg.security.tunnel", "mpreg.security.issuers"
"""Carries end-to-end TLS between two nodes; returns the hubs that renew certificates."""

CONTINUED = GATHERS | GATEWAY | {CALLS, LAYOUT, SECURITY_ISSUERS, SECURITY_TUNNEL}
"""A draining node still takes these. Other nodes need them to see and reach what is at and below it."""

SCRAPE_TARGET = "mpreg.scrape_target"
"""Returns the metrics port of a node with an HTTP server."""

UNCOUNTED = (
    WAITS
    | CONTINUED
    | {DROPPED, LEASE_AGES, SCRAPE_TARGET, "mpreg.locks", "mpreg.operations.overview", "mpreg.operations.ended"}
)
"""These are no traffic: waits, reports, and what nodes ask each other while somebody looks at the federation."""


class DroppedCall(msgspec.Struct):
    """The client dropped so many messages since its last report."""

    count: Annotated[int, msgspec.Meta(ge=1, le=1 << 40)]


class ProposeCall(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    """Propose in the pool of a scope that the asked node is in."""

    key: str
    value: Any
    scope: Scope
    timeout: Seconds


class DiscoverCall(msgspec.Struct, forbid_unknown_fields=True):
    """Where is a service, as the asked node knows; `down` = and the hubs below it."""

    service: str
    near: Coordinates | None = None
    limit: int = 10
    down: bool = False


class Window(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The place of a write among those of its key, in stamps of the hybrid clock: see `keys/write_order.py`.

    The write comes after all with a stamp up to `after`. It is refused if the key or the time is beyond `until`.
    """

    after: Natural
    until: Natural


class ClustersCall(msgspec.Struct, forbid_unknown_fields=True):
    """Register, deregister or heartbeat an instance at a hub.

    A hub that drains lends its instances to another one, and that one returns them (`lend`, `return`). If a client's
    registration or deregistration misses its `window`, the response is `Late`. An owner asks its hub with `admit`
    whether it would list a new instance.
    """

    verb: str
    cluster: Cluster | None = None
    id: str = ""
    load: float | None = None
    status: str | None = None
    near: Coordinates | None = None  # 0.5.0 sends this field and the next; no verb reads them
    limit: int = 10
    window: Window | msgspec.UnsetType = msgspec.UNSET
    version: Natural | msgspec.UnsetType = msgspec.UNSET  # of a registration that is lent, or of a tombstone
    check: str | msgspec.UnsetType = msgspec.UNSET  # that a heartbeat is for
    output: str | msgspec.UnsetType = msgspec.UNSET
    reason: str | msgspec.UnsetType = msgspec.UNSET  # without one, `maintenance` ends it
    tags: dict[str, str] | msgspec.UnsetType = msgspec.UNSET  # of `set_tags`


def heartbeat_call(cluster: str, load: float | None, status: str | None, check: str, output: str) -> ClustersCall:
    """Return the call of a heartbeat."""
    check_texts(check=check, output=output)
    unset, cut = msgspec.UNSET, output[: CHECK_OUTPUT_BYTES_MAX + 1]
    return ClustersCall("heartbeat", id=cluster, load=load, status=status, check=check or unset, output=cut or unset)


def maintenance_call(cluster: str, reason: str | None) -> ClustersCall:
    """Return the call that begins or ends maintenance."""
    check_reason(reason)
    return ClustersCall("maintenance", id=cluster, reason=msgspec.UNSET if reason is None else reason)


class GetCall(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    """Read a key."""

    key: str
    scope: Scope = "federation"
    consistency: Consistency | None = None
    timeout: Seconds = 5.0


class Late(msgspec.Struct):
    """The response to a write that missed its `Window`, and did nothing. `late` is the stamp that it had to follow."""

    late: Natural


class Written(msgspec.Struct):
    """A hub's response to a write in its `Window`: its `result`, the hub's time, and an eventual write's stamp."""

    result: Any
    wall_ms: Natural
    stamp: Natural = 0


class PutCall(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    """Write a key."""

    key: str
    value: Any
    scope: Scope = "federation"
    policy: PolicyName | None = None
    if_version: str | None = None
    if_absent: bool = False
    consistency: Consistency | None = None
    timeout: Seconds = 5.0
    ttl: float | None = None
    ephemeral: bool = False
    window: Window | None = None

    @property
    def is_conditional(self) -> bool:
        return bool(self.if_absent) or self.if_version is not None

    @property
    def named_consistency(self) -> Consistency | None:
        """The consistency that the arguments ask for, or None if the write follows its key."""
        if self.is_conditional or self.policy == "consensus":
            return "linearizable"
        return self.consistency or (None if self.policy is None else "eventual")


class TakeCall(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    """Create a key as soon as there is none, in the order in which callers asked. Waits for `wait` seconds at most."""

    key: str
    value: Any
    ttl: float
    wait: Seconds
    scope: Scope = "federation"
    window: Window | None = None


class DeleteCall(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    """Remove a key."""

    key: str
    scope: Scope = "federation"
    if_version: str | None = None
    consistency: Consistency | None = None
    window: Window | None = None


class RenewCall(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    """Let the time to live of a linearizable key begin anew, if decision `index` still holds."""

    key: str
    index: int
    scope: Scope = "federation"
    timeout: Seconds = 3.0


class ListCall(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    """The entries whose keys begin with `prefix`, after a key and its scope; as many as fit into an answer."""

    prefix: str = ""
    scope: Scope | None = None
    after: tuple[str, str] = ("", "")
    consistency: Consistency | None = None


class MembersCall(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    """The members of the node's pools, after a pool and an id; as many as fit into an answer."""

    after: tuple[str, str] = ("", "")


class EventsCall(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    """Long poll for the events after the `last` of an earlier answer. Waits for `wait` seconds at most.

    Without `last`, the answer comes at once and has none. If `last` is of another node, events since `at` are told.
    """

    last: str = ""
    at: float = 0.0
    wait: Seconds = 0.0


class EventsAnswer(msgspec.Struct):
    """Events, oldest first. `lost` counts those that the node did not keep."""

    last: str
    at: float
    events: list[Happening]
    lost: int = 0


UNORDERED, STAMPED, DECIDED = range(3)

type Rank = tuple[Annotated[int, msgspec.Meta(ge=UNORDERED, le=DECIDED)], int, str]
"""Where a version stands among those of its key, at every node: a kind, and a number that grows with each change.

The number is a stamp of the hybrid clock, or the index of a decision. Counters and `first_write_wins` have none.
The text is the writer of a `last_write_wins` key: it orders writes with equal stamps.
"""


class Seen(msgspec.Struct, array_like=True):
    """A watch's progress in a pool's keys: the key with the highest rank, and a bit for each kind of rank."""

    pool: str
    key: str = ""
    rank: Rank = (UNORDERED, 0, "")
    kinds: int = 0


class WatchCall(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    """A long poll for the next change of a key after `revision`, for `wait` seconds at most.

    A node counts its revisions anew in each process run, which `life` names. If that is not the node's own run, it
    responds with the key's current state, once it is not behind what the watch has `seen`. If it cannot catch up, it
    refuses with `unavailable`.

    With `is_prefix`, it means all keys that begin with `key`. Their state comes in pages: with `after`, only the keys
    after that one, as many as fit into a response.
    """

    key: str
    scope: Scope = "federation"
    life: str = ""
    revision: int = 0
    wait: Seconds = 0.0
    is_prefix: bool = False
    after: str = ""
    seen: Seen | None = None


class WatchAnswer(msgspec.Struct, omit_defaults=True):
    """A key's state at a revision: its entry, or None if it is absent. Without `is_news`, nothing has changed.

    `is_next`: it is the very next change after the revision that the caller named. Else changes may lie between.

    For a prefix, the next `changes` are told, or a part of how its keys are. If the call has `seen`, a part has the
    removed keys, too.

    `ranks` has the rank of each change, or of the key; it is empty if the node has no trace of the key. If such a key
    was seen with a number up to `settled`, it is gone. A number above `newest` came from a wrong clock. `is_unrelated`:
    the watch comes from the keys of another pool or federation, so its ranks do not count here.
    """

    life: str
    revision: int
    entry: StateEntry | None = None
    is_news: bool = True
    is_next: bool = False
    changes: list[StateChange] = []
    pool: str = ""
    ranks: list[Rank] = []
    settled: int = 0
    newest: int = 0
    is_unrelated: bool = False


_BYTES = (bytes, bytearray, memoryview)
_NO_BYTES = "expected a JSON value, got bytes: encode them as a string, `base64.b64encode(value).decode()`"


def to_json(value: object, *, from_program: bool = False) -> Json:
    """A Struct as JSON data. Bytes inside stay bytes, so that sending them is refused.

    If a value comes `from_program`, the bytes in its objects become base64, as in a job. Then the type reads them.
    Raises `InvalidInputError` for what JSON cannot hold.
    """
    if type(value) is str or type(value) is int:
        return value
    if from_program and isinstance(value, _BYTES):
        raise InvalidInputError(_NO_BYTES)
    try:
        if not from_program:
            return cast("Json", msgspec.to_builtins(value, builtin_types=_BYTES, enc_hook=plain_other))
        objects: list[object] = []
        check_plain(value, False, objects)
        data: Json = msgspec.to_builtins(
            without_excluded(value) if objects else value, str_keys=True, enc_hook=plain_other
        )
        if objects:
            check_unchanged(objects, keeps_marks=False)
    except NOT_ENCODED as error:
        raise InvalidInputError(f"expected a JSON value: {explain(error, value)}") from None
    return data
