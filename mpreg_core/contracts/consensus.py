"""Consensus engines: each decision of a key is the same at every member, for ever."""

from collections.abc import Sequence
from typing import Protocol

from msgspec import Struct

from mpreg_core.contracts.effects import Effects
from mpreg_core.contracts.machine import Machine
from mpreg_core.contracts.members import Member
from mpreg_core.ids import NodeId


class Voters(Struct, frozen=True, array_like=True):
    """The desired voters of a pool, whether alive or not. `epoch` grows when the node sees another list.

    `domains` pairs members with their failure domains, for `toolbox.Placement`. It is empty if the pool has fewer than
    three. `restarted` are the hubs that were shut down, and need not wait for a vote as a new member does.
    """

    epoch: int
    ids: tuple[NodeId, ...]  # sorted
    domains: tuple[tuple[NodeId, str], ...] = ()
    restarted: tuple[NodeId, ...] = ()


class Proposal(Struct, frozen=True, array_like=True):
    """A value proposed for a key. `id` is unique in the federation. `timeout_ns` counts from `on_proposal`.

    `after` is a condition: this must be the key's next decision after the one with this `Decided.index` (0: the key's
    first decision). If another proposal is decided there first, this one ends as `rejected` with the key's newest
    index. It is never committed later.

    `above` is a lower bound: the decision gets a higher index than this. The proposer sets it from the clock and from
    all decisions of the key that it knows. If an engine has lost its state, its new indexes are therefore above those
    that other nodes still hold. Such an engine may get an `after` that is higher than the newest index it knows. Then
    the condition holds. The core also names a higher `after` to bound the decisions that a write may follow.

    `gone`: the value removes the key. An engine may forget such a tombstone by compaction (`Horizon`).

    `or_absent`: the condition also holds if the engine has no decision of the key. Without it, an `after` that the
    engine's `Horizon` covers names a value that was removed since, and the proposal ends as `rejected`.
    """

    id: str
    key: str
    value: bytes
    proposer: NodeId
    created_ms: int  # the proposer's wall clock, for people
    timeout_ns: int
    after: int | None = None
    above: int = 0
    gone: bool = False
    or_absent: bool = False


class Horizon(Struct, frozen=True, array_like=True):
    """The range of indexes in which an engine has forgotten its tombstones: from `oldest`, and below `floor`.

    The first decision of a key that the engine does not hold gets an index above `floor`. So the indexes of a key still
    only grow. Indexes below `oldest` are from before the engine's memory begins.

    `origin` tells this engine from one that was founded apart, and whose decisions it never had. The core marks each
    proposal with it. An engine that cannot be founded twice leaves it 0.
    """

    oldest: int = 1
    floor: int = 0
    origin: int = 0

    def covers(self, index: int) -> bool:
        """True if a key with a decision of this index was removed since, provided that the engine does not hold it."""
        return self.oldest <= index < self.floor


class ProposalView(Struct, frozen=True):
    """A proposal that is open or ended lately, as this member sees it. `status` is as in `Decided`, or `pending`.

    `threshold` is the configured share of the voters that form a quorum. So `needed` of the `voters` must say yes.
    """

    proposal: Proposal
    status: str
    votes: dict[NodeId, bool]
    needed: int
    voters: int
    ended_ns: int | None = None
    threshold: float = 0.5


class CatchUp(Struct, frozen=True):
    """The progress of a member that lacks state: it has `done` of `total`, in a `unit` such as `bytes`.

    The total is what the member knows of so far, so it may grow.
    """

    done: int
    total: int
    unit: str


class ConsensusEngine[MessageT: Struct](Machine[MessageT], Protocol):
    """Emits `Decided` at the member that proposed, when its proposal ends, and at every member if it is committed.

    - `committed` and `rejected` are final, and come once. `timeout` means undecided: one of the other two may follow.
    - This holds after crashes, restarts with the journal, lost or late messages, partitions and pauses.
    - After a restart, the core has lost the decided values. First emit the last decision of each key again.

    If an engine needs a leader, `snapshot().leader` names it. If it is empty, the pool decides nothing.

    An engine may also have `on_recover(now_ns) -> Effects`. `mpreg recover` calls it at one member if most voters are
    lost permanently: this member becomes the only voter, with the state that it has. All others must adopt its state,
    including lost voters that return.

    If two engines of a pool were founded apart, one of them must emit `EngineDiscarded` and join the other.

    An engine may survive a journal that has lost records. Then it has `position() -> int` and
    `on_loss(now_ns, position) -> Effects`. Its `Persist.token` only grows, also across restarts, and `position()` is
    the token of the last of `ConsensusContext.records`, or 0. `on_loss` says that the journal had more. The engine must
    then write a checkpoint with a token above `position`, and must not vote until it has caught up, however often it
    restarts. An engine without these methods is stopped if the node's files show such a loss.

    An engine whose quorum is no simple majority has `quorum_of(voters: int) -> int`, for `mpreg doctor`.

    An engine may have `catch_up() -> CatchUp | None`, for `mpreg status`. None means that it knows of no lag.

    An engine may forget removed keys. Then it has `horizon() -> Horizon` and `holds(key) -> bool`. It emits `Compacted`
    whenever its horizon has moved, also at a restart. It must hold each key that is not removed and had a decision
    within the horizon, because members drop all others. While it lacks some, as after `on_recover`, its horizon must
    not cover them. If an engine lacks these methods, its members keep all tombstones.

    An engine may also have `on_close(now_ns) -> Effects`, so that a pool can change to another engine while it serves.
    It decides nothing new then, and emits `Closed` as soon as that is true. After that, it helps others to close.

    - The call comes to each member at another time, to some never. It may come again: after a restart, after `Closed`.
    - A proposal of this member that can no longer be decided stays `pending` in `proposals()`, without a `Decided`. The
      core proposes it in the next engine. If its `after` does not hold any more, it ends as `rejected`.
    - A read that begins after `Closed` at any member must not succeed here: the next engine may have decided more.
    - After `Closed`, `decided() -> Sequence[Decided]` gives the last decision of each key: the same at every member. If
      the pool's decision to change is not there, a member has bootstrapped this engine separately. The core calls again
      later.
    """

    def on_members(self, now_ns: int, members: Sequence[Member]) -> Effects:
        """These members are new or changed.

        Use this for reachability and leader failure, never for the set of voters.
        """

    def on_voters(self, now_ns: int, voters: Voters) -> Effects:
        """The desired voters: all members that have not left. The first call comes before any proposal.

        The list is empty while the node may have lost its member table. Decide nothing then.

        Nodes learn this at different times, so their lists differ for a while. If your engine is safe only with one
        list, let the present voters decide on the next list. A new member may be unreachable or behind a thin link, so
        let it vote only after it has caught up.
        """

    def voters(self) -> Sequence[NodeId]:
        """The present voters, as far as this member knows, sorted. Empty if there is no list yet."""

    def forgetful(self) -> Sequence[NodeId]:
        """The voters that lost their durable state and may not vote for now, as far as this member knows, sorted.

        An engine may lack this method. Then such voters count as if they answered.
        """

    def may_leave(self) -> bool:
        """Called after `on_leave`.

        False if the others still need this node's vote: then the node stays for a moment.
        """

    def on_proposal(self, now_ns: int, proposal: Proposal) -> Effects:
        """This node proposes. If the same id comes twice, it is one proposal.

        Emit its `Decided` within `timeout_ns`. A second later, the core reports a timeout to the proposer.
        """

    def on_vote(self, now_ns: int, proposal: str, yes: bool) -> Effects:
        """An operator votes for this node. If the node has voted on this proposal already, nothing changes."""

    def on_read(self, now_ns: int, read: str, timeout_ns: int) -> Effects:
        """This node wants a linearizable read. Emit `ReadDone(read)` within `timeout_ns`."""

    def on_persisted(self, now_ns: int, token: int) -> Effects:
        """The record of `Persist(token)` is on the disk. The effects that waited for it have just been carried out."""

    def proposals(self) -> Sequence[ProposalView]:
        """The open proposals and the latest ended ones, oldest first. The number is bounded."""
