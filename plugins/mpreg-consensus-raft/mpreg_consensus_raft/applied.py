"""What the committed log led to: the last decision of each key, and the proposals that were decided lately.

A proposal's id is its session (section 8): the same id committed twice is applied once. The ids that are remembered
are a part of the state, so that all members forget the same ones.
"""

from collections import OrderedDict

from msgspec import Struct, msgpack

from mpreg_consensus_raft.messages import Cluster, Config, Entry
from mpreg_core import Decided, Horizon, NodeId, Proposal
from mpreg_toolbox import COMPACTION_KEY, ENGINE_BYTES_MAX, ENGINE_KEYS_MAX, committed, overtaken_at, read_horizon

CLOSED_KEY = "\0closed"
"""The engine's own key: after its decision, nothing in the log counts."""

OWN_KEYS = (CLOSED_KEY, COMPACTION_KEY)

RECENT_MAX = 10_000
KEYS_MAX = ENGINE_KEYS_MAX
HELD_BYTES_MAX = ENGINE_BYTES_MAX


class Kept(Struct, frozen=True, array_like=True):
    """A key's last decision, and its index."""

    instance: int
    proposal: Proposal


class State(Struct, frozen=True, array_like=True):
    """A snapshot: all that the log up to `index` led to."""

    index: int
    term: int
    config: Config | None
    kept: tuple[Kept, ...]
    recent: tuple[str, ...]


class Batch(Struct, frozen=True, array_like=True, tag=1):
    """A journal record: the persistent state of figure 2. With entries, they replace the log from `first` on.

    `is_new` is that of the desk.
    """

    cluster: Cluster
    term: int
    vote: NodeId
    first: int
    entries: tuple[Entry, ...]
    is_new: bool = False


class Checkpoint(Struct, frozen=True, array_like=True, tag=2):
    """A journal record that stands for all before it: the state, and the log from `base` on."""

    cluster: Cluster | None
    term: int
    vote: NodeId
    base: int
    base_term: int
    base_config: Config | None
    state: State
    entries: tuple[Entry, ...]
    is_new: bool = False


Record = Batch | Checkpoint
encode = msgpack.Encoder().encode
records = msgpack.Decoder(Record)
states = msgpack.Decoder(State)


class Applied:
    """The state machine. `tombstones` has the index of each key whose last decision removed it."""

    def __init__(self) -> None:
        self.index = 0
        self.held_bytes = 0
        self.keys: dict[str, Kept] = {}
        self.recent: OrderedDict[str, None] = OrderedDict()
        self.tombstones: dict[str, int] = {}
        self.horizon = Horizon()

    def has_room(self, proposal: Proposal) -> bool:
        """False if the state is full and the proposal adds a key or bytes. A removal always fits."""
        before = self.keys.get(proposal.key)
        if proposal.key in OWN_KEYS or (proposal.gone and before is not None):
            return True
        if before is None and len(self.keys) >= KEYS_MAX:
            return False
        more = len(proposal.value) - (len(before.proposal.value) if before else 0)
        return more <= 0 or self.held_bytes + more <= HELD_BYTES_MAX

    def apply(self, proposal: Proposal) -> int | None:
        """The proposal is in the log for good: its index among the decisions of its key.

        0 if it was applied before, or comes after the end. None if it had to follow a certain decision directly, and
        another one did. Both change nothing.
        """
        if proposal.id in self.recent or CLOSED_KEY in self.keys:
            return 0
        self.recent[proposal.id] = None
        if len(self.recent) > RECENT_MAX:
            self.recent.popitem(last=False)
        before = self.keys.get(proposal.key)
        newest = before.instance if before is not None else 0
        if overtaken_at(proposal, newest, self.horizon):
            return None
        self.held_bytes += len(proposal.value) - (len(before.proposal.value) if before else 0)
        kept = Kept(max(newest or self.horizon.floor, proposal.above) + 1, proposal)
        self.keys[proposal.key] = kept
        if proposal.gone:
            self.tombstones[proposal.key] = kept.instance
        else:
            self.tombstones.pop(proposal.key, None)
        if proposal.key == COMPACTION_KEY:
            self._compact()
        return kept.instance

    def _compact(self) -> None:
        """Forget the tombstones below the floor that the log has decided."""
        kept = self.keys.get(COMPACTION_KEY)
        self.horizon = (kept and read_horizon(kept.proposal.value)) or Horizon()
        for key in [key for key, index in self.tombstones.items() if index < self.horizon.floor]:
            del self.tombstones[key]
            self.held_bytes -= len(self.keys.pop(key).proposal.value)

    def overtaken_at(self, proposal: Proposal) -> int:
        """The index with which a proposal is rejected now; 0 if its condition holds."""
        return overtaken_at(proposal, self.place(proposal.key), self.horizon)

    @property
    def is_closed(self) -> bool:
        """True if nothing more counts."""
        return CLOSED_KEY in self.keys

    def place(self, key: str) -> int:
        """The index of the key's last decision, 0 for none."""
        kept = self.keys.get(key)
        return kept.instance if kept is not None else 0

    def decided(self) -> list[Decided]:
        """The last decision of each key."""
        return [committed(kept.proposal, kept.instance) for key, kept in sorted(self.keys.items()) if key != CLOSED_KEY]

    def capture(self, term: int, config: Config | None) -> State:
        """The state now."""
        return State(self.index, term, config, tuple(self.keys.values()), tuple(self.recent))

    def restore(self, state: State) -> list[Kept]:
        """Take over a state; gives what is newer than what was here."""
        before = self.keys
        self.keys = {kept.proposal.key: kept for kept in state.kept}
        self.recent = OrderedDict.fromkeys(state.recent)
        self.held_bytes = sum(len(kept.proposal.value) for kept in state.kept)
        self.index = state.index
        self.tombstones = {key: kept.instance for key, kept in self.keys.items() if kept.proposal.gone}
        self._compact()
        return [kept for key, kept in self.keys.items() if key not in before or before[key].instance < kept.instance]
