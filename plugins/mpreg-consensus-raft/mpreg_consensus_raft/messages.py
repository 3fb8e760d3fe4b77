"""Raft's wire messages, all sent by stream. They are positional; fields may only be appended, with defaults."""

from typing import Annotated

from msgspec import Meta, Struct

from mpreg_core import NodeId, Proposal

WIRE = 3

NUMBER_MAX = 1 << 53
AHEAD_MS_MAX = 100 * 365 * 24 * 3600 * 1000
"""Maximum by which a received term or index may exceed the wall clock in ms. So a higher valid number always exists."""

ENTRIES_MAX = 1_024
"""Entries of one `AppendEntries`."""

CHUNK_BYTES = 256 * 1024
"""Snapshot bytes in one `InstallSnapshot`."""

IDS_MAX = 1_024

Number = Annotated[int, Meta(ge=0, le=NUMBER_MAX)]
Ids = Annotated[tuple[NodeId, ...], Meta(max_length=IDS_MAX)]


class ClusterId(Struct, frozen=True, array_like=True, order=True):
    """Identity of a log. Logs that were bootstrapped separately never merge: the lower id wins when they meet.

    `founded_ms` is the founder's wall clock at bootstrap. Each forced recovery lowers it by one.
    """

    founded_ms: Number
    founder: NodeId


class Config(Struct, frozen=True, array_like=True, tag=1):
    """The voters. If `old` is not empty, this is a joint configuration: a quorum needs both majorities (section 6)."""

    ids: Ids
    old: Ids = ()


class Entry(Struct, frozen=True, array_like=True):
    """A log entry: a proposal, a configuration, or the no-op that starts a leader's term."""

    term: Number
    proposal: Proposal | None = None
    config: Config | None = None


class AppendEntries(Struct, frozen=True, array_like=True, tag=1):
    """Replicates entries, or is a heartbeat (figure 2). The response echoes `round`, for ReadIndex and leases."""

    cluster: ClusterId
    term: Number
    prev_index: Number
    prev_term: Number
    commit: Number
    round: Number
    entries: Annotated[tuple[Entry, ...], Meta(max_length=ENTRIES_MAX)] = ()
    stay: bool = False
    """Asks a follower that is leaving to stay: no majority without it is known to have caught up."""


class AppendEntriesResponse(Struct, frozen=True, array_like=True, tag=2):
    """Response to `AppendEntries`, or to the last chunk of a snapshot.

    If `ok`, the sender's log durably matches the leader's up to `index`. Otherwise the logs differ at `prev_index`, and
    `index` is the hint for the next `prev_index`. `boot` identifies the sender's process run: a restarted follower may
    have lost its log.
    """

    cluster: ClusterId
    term: Number
    ok: bool
    index: Number
    round: Number
    boot: Number


class RequestVote(Struct, frozen=True, array_like=True, tag=3):
    """Requests a vote (figure 2). With `trial`, it is a pre-vote for the sender's next term (thesis, 9.6).

    `forced` marks a campaign that TimeoutNow started: voters handle it even though they have a leader. `forgetful`
    lists the voters that responded with `forgot`.
    """

    cluster: ClusterId
    term: Number
    last_index: Number
    last_term: Number
    trial: bool = False
    forced: bool = False
    forgetful: Ids = ()


class RequestVoteResponse(Struct, frozen=True, array_like=True, tag=4):
    """Response to a vote or pre-vote (`trial`). `term` is the request's if granted, else the voter's own.

    `forgot` means that the voter has lost its state and may not vote; `term` is then 0.
    """

    cluster: ClusterId
    term: Number
    granted: bool
    trial: bool
    forgot: bool = False


class InstallSnapshot(Struct, frozen=True, array_like=True, tag=5):
    """One chunk of the snapshot that ends at `index` and `index_term` (figure 13). `total` is its size in bytes."""

    cluster: ClusterId
    term: Number
    index: Number
    index_term: Number
    offset: Number
    total: Number
    data: Annotated[bytes, Meta(max_length=CHUNK_BYTES)]
    round: Number = 0


class InstallSnapshotResponse(Struct, frozen=True, array_like=True, tag=6):
    """Acknowledges the first `offset` bytes of the snapshot at `index`."""

    cluster: ClusterId
    term: Number
    index: Number
    offset: Number
    round: Number = 0


class ForwardProposal(Struct, frozen=True, array_like=True, tag=7):
    """A proposal that a follower forwards to the leader. It is resent until it is decided or times out."""

    proposal: Proposal


class ReadIndex(Struct, frozen=True, array_like=True, tag=8):
    """Requests the index that must be applied before a linearizable read is served (thesis, 6.4)."""

    nonce: Number


class ReadIndexResponse(Struct, frozen=True, array_like=True, tag=9):
    """The read index for the request with this `nonce`."""

    nonce: Number
    index: Number


class TimeoutNow(Struct, frozen=True, array_like=True, tag=10):
    """Leadership transfer: the receiver campaigns at once, without a pre-vote (thesis, 3.10)."""

    cluster: ClusterId
    term: Number


class ClusterQuery(Struct, frozen=True, array_like=True, tag=11):
    """Asks for an existing log before bootstrap. `wall_ms` is the sender's wall clock, as in `ClusterId`."""

    wall_ms: Number = NUMBER_MAX


class ClusterQueryResponse(Struct, frozen=True, array_like=True, tag=12):
    """The id of the sender's log; None if it has none. Also sent to a member of a younger cluster."""

    cluster: ClusterId | None


class Packed(Struct, frozen=True, array_like=True, tag=13):
    """A compressed `AppendEntries` or `InstallSnapshot`, for a member that is catching up."""

    data: bytes


type RaftMessage = (
    AppendEntries
    | AppendEntriesResponse
    | RequestVote
    | RequestVoteResponse
    | InstallSnapshot
    | InstallSnapshotResponse
    | ForwardProposal
    | ReadIndex
    | ReadIndexResponse
    | TimeoutNow
    | ClusterQuery
    | ClusterQueryResponse
    | Packed
)
MESSAGES = (
    AppendEntries,
    AppendEntriesResponse,
    RequestVote,
    RequestVoteResponse,
    InstallSnapshot,
    InstallSnapshotResponse,
    ForwardProposal,
    ReadIndex,
    ReadIndexResponse,
    TimeoutNow,
    ClusterQuery,
    ClusterQueryResponse,
    Packed,
)


def highest(message: RaftMessage) -> int:
    """The highest term or index that a message brings into the log."""
    if type(message) is ForwardProposal:
        return message.proposal.above
    if type(message) is AppendEntries:
        return max([each.proposal.above for each in message.entries if each.proposal is not None] + [message.term])
    return getattr(message, "term", 0)
