"""Wire messages of `quorum`. They are positional; fields may only be appended, with defaults.

Every message about an undecided instance names its ballot. Requests name the sender's configuration or cluster. If that
differs from the receiver's, the receiver only helps the lagging side to catch up.
"""

from typing import Annotated

import msgspec
from msgspec import Meta, Struct, structs

from mpreg_core import DECODE_ERRORS, ITEM_BYTES_MAX, KEY_BYTES_MAX, Horizon, NodeId, Proposal
from mpreg_core.toolbox import COMPACTION_KEY

WIRE = 8

NUMBER_MAX = 1 << 53
"""Upper bound of valid rounds, instances and times."""

FETCH_MAX = 100
"""Keys in one `Fetch`."""

INVENTORY_MAX = 1_000
"""Entries in one page of keys, unless its request names a size."""

PAGE_BYTES, PAGE_BYTES_MAX = 64 * 1024, 384 * 1024
"""Size of the entries in one `Inventory` or `ScanPage`: by default, and at most."""

TRANSFER_BYTES_MAX = 384 * 1024
"""Limit on the values in one `StateTransferPage`. The first value may exceed it."""

BATCH_MAX, BATCHED_BYTES_MAX = 64, 4_096
"""Messages in one `Batch`, and the size of the value in each. With the longest ids and lists, that fits a frame."""

NO_SIZE = -1
"""The `size` of a decided value, in bytes, if it was not reported."""

_ID_CHARACTERS_MAX = 256


class Ballot(Struct, frozen=True, array_like=True, order=True):
    """A Paxos ballot, ordered by its fields. `boot` is the proposer's process run, so no ballot is ever reused."""

    round: int
    proposer: NodeId
    boot: int


NO_BALLOT = Ballot(0, "", 0)

EPOCH_ROUNDS = 1 << 16
"""Offset between the rounds of successive configurations.

Without it, new voters could choose a value in a lower ballot than one that an earlier voter accepted. The next proposer
would then prefer the earlier voter's value. A proposer that retries for long can exceed the offset. The state transfer
carries the promises of such rounds.
"""


def first_round(epoch: int) -> int:
    """Return the lowest round with a phase 1 in a configuration. Configuration 1 decides no key."""
    return (epoch - 2) * EPOCH_ROUNDS + 1


class ClusterId(Struct, frozen=True, array_like=True, order=True):
    """Identity of a cluster, set at its bootstrap. If two clusters meet, the one with the lower id wins."""

    founded_ms: int
    founder: NodeId


NO_CLUSTER = ClusterId(0, "")


class ConfigId(Struct, frozen=True, array_like=True):
    """Identity of a configuration: its cluster, and its number within the cluster (epoch)."""

    epoch: int
    cluster: ClusterId


NO_CONFIG_ID = ConfigId(0, NO_CLUSTER)

VOTERS_KEY = "\0voters"
"""Internal key whose n-th decision is configuration n + 1. Configuration 1 is the founder alone."""


END_KEY = "\0end"
"""Prefix of the numbered internal keys that hold the closing record (`closure`)."""


def is_sent_once(key: str, size: int) -> bool:
    """True if decisions with `size` bytes of values are announced by `Chosen`, and not sent in a `Commit`."""
    return size > BATCHED_BYTES_MAX and not is_internal(key)


def is_internal(key: str) -> bool:
    """True if a key belongs to the engine itself."""
    return key[:1] == "\0" and (key in (VOTERS_KEY, COMPACTION_KEY) or key.startswith(END_KEY))


NOOP = "nothing"
"""Id of the no-op. Once a quorum accepts it, no value of a lower ballot is decided. Other ids have a hyphen."""


def noop(key: str, proposer: NodeId) -> Proposal:
    """Return the no-op that is proposed after a refusal. It is never decided."""
    return Proposal(NOOP, key, b"", proposer, 0, 1)


class VoterConfig(Struct, frozen=True, array_like=True):
    """A configuration: the value of `VOTERS_KEY`.

    `ids` are the voters, `boots` the process run in which each became one, and `before` the previous voters. With
    `closes`, they vote only on the closing record. `generation` is the number of compactions that must be applied
    before they vote on keys (`compaction`).
    """

    ids: tuple[NodeId, ...]
    boots: tuple[int, ...]
    before: tuple[NodeId, ...]
    closes: bool = False
    generation: int = 0


class Accepted(Struct, frozen=True, array_like=True):
    """The value that an acceptor accepted last in an instance, its ballot, and the epoch of its first acceptance."""

    ballot: Ballot
    proposal: Proposal
    epoch: int


class Decision(Struct, frozen=True, array_like=True, tag=1):
    """The value chosen in one instance of the proposal's key, with the votes that the proposer counted."""

    instance: int
    proposal: Proposal
    epoch: int
    yes: tuple[NodeId, ...]
    no: tuple[NodeId, ...]

    @property
    def index(self) -> int:
        """`Decided.index`. The proposer ensures that it is above the index of the previous decision."""
        return max(self.instance, self.proposal.above + 1)


class Prepare(Struct, frozen=True, array_like=True, tag=1):
    """Phase 1a: asks an acceptor to promise this ballot and report its accepted value."""

    config_id: ConfigId
    key: str
    instance: int
    ballot: Ballot


class Promise(Struct, frozen=True, array_like=True, tag=2):
    """Phase 1b: the acceptor will accept no lower ballot."""

    key: str
    instance: int
    ballot: Ballot
    accepted: Accepted | None


class Accept(Struct, frozen=True, array_like=True, tag=3):
    """Phase 2a: asks an acceptor to accept this proposal."""

    config_id: ConfigId
    key: str
    instance: int
    ballot: Ballot
    proposal: Proposal


class Vote(Struct, frozen=True, array_like=True, tag=4):
    """Phase 2b. A no refuses the proposal in this instance, whatever the ballot (see `acceptor`)."""

    key: str
    instance: int
    ballot: Ballot
    yes: bool


class Nack(Struct, frozen=True, array_like=True, tag=5):
    """Rejects a ballot, because the acceptor has promised the higher ballot `promised`."""

    config_id: ConfigId
    key: str
    instance: int
    ballot: Ballot
    promised: Ballot


class Commit(Struct, frozen=True, array_like=True, tag=6):
    """A decision. The sender holds none between `previous` and it, so a node that knows `previous` may apply it."""

    cluster: ClusterId
    decision: Decision
    previous: int


class Reject(Struct, frozen=True, array_like=True, tag=7):
    """The proposer's notice that so many acceptors refused its proposal that it can never be decided."""

    proposal: str
    no: tuple[NodeId, ...]


class Fetch(Struct, frozen=True, array_like=True, tag=8):
    """Requests the decisions after each (key, instance).

    `history_bytes` limits the superseded decisions in the response, but allows one; 0 is no limit. Beyond it, a key is
    left incomplete, or with `skips` gets only its last decision.
    """

    cluster: ClusterId
    wants: tuple[tuple[str, int], ...]
    history_bytes: int = 0
    skips: bool = False


class InventoryRequest(Struct, frozen=True, array_like=True, tag=9):
    """Requests the keys changed after the cursor (`boot`, `since`). `nonce` is echoed; it is 0 in the background.

    `page_bytes` is the size of the response that suits the link, or 0 for the default.
    """

    config_id: ConfigId
    nonce: int
    boot: int
    since: int
    page_bytes: int = 0


class InventoryEntry(Struct, frozen=True, array_like=True):
    """A key's last decided instance. `open_epoch` is `Accepted.epoch` of an undecided proposal, if any."""

    key: str
    decided: int
    open_epoch: int | None
    size: int = NO_SIZE


class Inventory(Struct, frozen=True, array_like=True, tag=10):
    """The keys that changed at a voter after `since` and up to `upto`. If `more`, another page can be requested."""

    nonce: int
    boot: int
    since: int
    upto: int
    more: bool
    entries: tuple[InventoryEntry, ...]


_decode_config = msgspec.msgpack.Decoder(VoterConfig).decode


class VoterStatus(Struct, frozen=True, array_like=True, tag=11):
    """The sender's configuration (epoch 0 if it has none) and process run.

    `asks`: the receiver should reply with its own status. `forgot`: the sender is a voter of this epoch but lost its
    state, so it will not vote. `votes`: it is active, and needs no more state transfer. `leaves`: it gives up its vote.
    `promotes`: the receiver is to become a voter, and should report when it has `caught_up` (`learner`).
    """

    config_id: ConfigId
    boot: int
    asks: bool = False
    forgot: bool = False
    votes: bool = False
    leaves: bool = False
    promotes: bool = False
    caught_up: bool = False


class StateTransferRequest(Struct, frozen=True, array_like=True, tag=12):
    """Sent by a voter of `config_id` to a previous voter, which responds once it has sealed its old epoch.

    Requests the keys changed after the cursor (`boot`, `since`). The sender has the receiver's decisions up to the
    cursor `held`, so of those keys it needs only the ones with a promise or an accepted value.
    """

    config_id: ConfigId
    boot: int
    since: int
    held: tuple[int, int] = (0, 0)


class TransferEntry(Struct, frozen=True, array_like=True):
    """A key's last decided instance, and the value accepted and the ballot promised in the next one."""

    key: str
    decided: int
    accepted: Accepted | None
    promised: Ballot = NO_BALLOT
    size: int = NO_SIZE


class StateTransferPage(Struct, frozen=True, array_like=True, tag=13):
    """The keys changed after `since` and up to `upto`. If `more`, another page can be requested.

    `is_active`: the sender has completed its own transfer for `config_id`, so it holds all that may have been chosen.
    """

    config_id: ConfigId
    boot: int
    since: int
    upto: int
    more: bool
    entries: tuple[TransferEntry, ...]
    is_active: bool = False


class Scan(Struct, frozen=True, array_like=True, tag=14):
    """Sent by a member that missed a compaction: requests the keys changed after the cursor (`boot`, `since`).

    Only a receiver with a later `generation` responds. `page_bytes` is as in `InventoryRequest`.
    """

    cluster: ClusterId
    generation: int
    boot: int
    since: int
    page_bytes: int = 0


class ScanEntry(Struct, frozen=True, array_like=True):
    """A key's last instance. Without `is_decided` the key has no decision, and its first instance is the next one."""

    key: str
    known: int
    is_decided: bool
    size: int = NO_SIZE


class ScanPage(Struct, frozen=True, array_like=True, tag=15):
    """Response to `Scan`: the keys changed after `since` and up to `upto`. If `more`, another page follows."""

    cluster: ClusterId
    generation: int
    horizon: Horizon
    boot: int
    since: int
    upto: int
    more: bool
    entries: tuple[ScanEntry, ...]


type Batched = Prepare | Promise | Accept | Vote | Commit


class Batch(Struct, frozen=True, array_like=True, tag=16):
    """Messages of concurrent proposals, in order. The receiver handles them in one step, and so writes one record."""

    messages: Annotated[tuple[Batched, ...], Meta(max_length=BATCH_MAX)]


class Ping(Struct, frozen=True, array_like=True, tag=17):
    """Follows requests on their connection, to find out whether they were lost (`pings`)."""

    number: int


class Pong(Struct, frozen=True, array_like=True, tag=18):
    """Response to `Ping`. It follows the responses to all earlier requests."""

    number: int


class Chosen(Struct, frozen=True, array_like=True, tag=19):
    """A decision without its value of `size` bytes, for an acceptor that was sent the `Accept` of `ballot`.

    With `NO_BALLOT`, it is the response to a proposer whose instance is decided already.
    """

    cluster: ClusterId
    decision: Decision
    ballot: Ballot
    size: int

    @classmethod
    def of(cls, commit: Commit, ballot: Ballot) -> Chosen:
        """Return the message that replaces a commit."""
        proposal = commit.decision.proposal
        brief = structs.replace(commit.decision, proposal=structs.replace(proposal, value=b""))
        return cls(commit.cluster, brief, ballot, len(proposal.value))


class Packed(Struct, frozen=True, array_like=True, tag=20):
    """A compressed `Batch`, in response to a `Fetch`, or a compressed page of a long `Inventory`."""

    data: bytes


type QuorumMessage = (
    Prepare | Promise | Accept | Vote | Nack | Commit | Reject | Fetch | InventoryRequest | Inventory | VoterStatus
    | StateTransferRequest | StateTransferPage | Scan | ScanPage | Batch | Ping | Pong | Chosen | Packed
)  # fmt: skip


def voter_config_of(proposal: Proposal) -> VoterConfig | None:
    """Decode the configuration in a proposal; None for another key or an invalid value."""
    if proposal.key != VOTERS_KEY:
        return None
    try:
        voter_config = _decode_config(proposal.value)
    except DECODE_ERRORS:
        return None
    return voter_config if voter_config.ids and len(voter_config.ids) == len(voter_config.boots) else None


def is_key(key: str) -> bool:
    """True if `key` is not empty and within `limits.KEY_BYTES_MAX`."""
    try:
        return 0 < len(key.encode()) <= KEY_BYTES_MAX
    except UnicodeEncodeError:  # half of a surrogate pair
        return False


def is_well_formed(proposal: Proposal) -> bool:
    """True if every field of a proposal is within its bounds."""
    return (
        0 < len(proposal.id) <= _ID_CHARACTERS_MAX
        and proposal.id.isprintable()
        and 0 < len(proposal.proposer) <= _ID_CHARACTERS_MAX
        and is_key(proposal.key)
        and len(proposal.value) <= ITEM_BYTES_MAX
        and 0 < proposal.timeout_ns <= NUMBER_MAX * 64
        and 0 <= (proposal.after or 0) <= NUMBER_MAX
        and 0 <= proposal.above <= NUMBER_MAX
    )
