"""The state of open probes and relayed probes, and the counters."""

from msgspec import Struct, field

from mpreg_core import NodeId

PROBES_MAX = 1024
"""Limit on open probes. A member that is skipped gets its turn in the next round."""

RELAYS_MAX = 256
"""Limit on open probes for other members. Further requests get a nack."""


class Probe(Struct):
    """One probe of one member. All its pings have the same `seq`.

    - `helpers`: member asked for an indirect probe -> whether it sent a nack.
    - `requester`: the member that asked this node to confirm a suspicion, if any.
    - `confirm_until_ns`: until then, a refusal declares the target dead; 0 before the first refusal or reset.
    - `heals`: the target is already failed, so a timeout changes nothing.
    - `is_refused`: a refusal, not a reset, began the confirmation.
    """

    seq: int
    target: NodeId
    sent_ns: int
    helpers: dict[NodeId, bool] = field(default_factory=dict)
    requester: NodeId = ""
    confirm_until_ns: int = 0
    heals: bool = False
    is_refused: bool = False


class Relay(Struct, frozen=True):
    """An indirect probe that this node runs for `requester`, whose own probe has `requester_seq`."""

    requester: NodeId
    requester_seq: int
    target: NodeId


class Counts(Struct):
    """Counters since the start."""

    probes: int = 0
    probes_failed: int = 0
    acks: int = 0
    acks_by_stream: int = 0
    acks_indirect: int = 0
    acks_unexpected: int = 0
    nacks: int = 0
    refusals: int = 0
    accusations: int = 0
    misdirected: int = 0
    strangers: int = 0
    relays_refused: int = 0
    pauses: int = 0
    sweeps: int = 0
