"""Linearizable quorum reads, and anti-entropy for a member that missed decisions.

Each voter numbers the changes of its keys, so it can report just those after a cursor. This node mirrors the reports:
the decided instance of each key, and whether the voter accepted a value in the next one.

A read completes when a quorum has reported after its start, every reported decision is applied here, and no reported
vote can be part of a quorum. A decision may be known only to its proposer, but a quorum accepted it, so at least one
report shows it. If the decision for such votes does not arrive, a recovery settles the instance.

Votes for the next configuration block no read. It decides nothing before a voter of each quorum has sealed this one,
and such a voter does not report.
"""

from collections import OrderedDict
from collections.abc import Callable
from itertools import islice

from mpreg_consensus_quorum.batches import compressed
from mpreg_consensus_quorum.fetcher import MISSING_MAX, Fetcher
from mpreg_consensus_quorum.messages import (
    VOTERS_KEY,
    Inventory,
    InventoryEntry,
    InventoryRequest,
    is_key,
)
from mpreg_consensus_quorum.pings import PageRequests
from mpreg_consensus_quorum.proposer import Proposer
from mpreg_consensus_quorum.state import PaxosState
from mpreg_core import NS_PER_S, Lane, NodeId, ReadDone

SYNC_INTERVAL_NS = 5 * NS_PER_S
"""Delay from a decision or membership change to the next sync with a random voter, with 25 % jitter.

While the pool is idle, the interval doubles up to eight times this.
"""

READS_MAX = 1_000
"""Reads that wait; further ones are refused at once."""

RECOVERIES_PER_ROUND_MAX = 16

_LIST_NONCE = 1
"""The nonce of a learner's request, and of further pages in the background. It is below those of reads."""

_NONCE_BITS = 20
"""Nonces start at the boot number shifted by this, so a response to an earlier run is not mistaken."""


class ReadRound:
    """One round of inventory requests, shared by all reads that started before it."""

    def __init__(self, nonce: int, reads: tuple[str, ...]) -> None:
        self.nonce = nonce
        self.reads = reads
        self.reported: set[NodeId] = set()
        self.attempts = 0


class Reader:
    """Batches local reads into rounds. One round runs at a time; later reads wait for the next."""

    def __init__(self, state: PaxosState, proposer: Proposer, fetcher: Fetcher) -> None:
        self._state = state
        self._proposer = proposer
        self._waiting: dict[str, None] = {}
        self._round: ReadRound | None = None
        self._nonce = 0
        self._cursors: dict[NodeId, tuple[int, int]] = {}  # voter -> (its boot, last change received)
        self._votes: dict[str, dict[NodeId, tuple[int, int]]] = {}  # key -> voter -> (instance, epoch) of its vote
        self._unheld: dict[NodeId, OrderedDict[str, tuple[int, int]]] = {}
        """Voter -> key -> the cursor before its report, and the decided instance that was missing. Oldest first."""
        self._fetcher = fetcher
        self._idle_syncs = 0
        self.pages = PageRequests[InventoryRequest](state.out, state.pings)
        """The voters whose inventory has further pages."""
        fetcher.is_listing = lambda: bool(self.pages)
        self.on_listed: Callable[[NodeId, tuple[int, int]], None] = lambda voter, cursor: None

    @property
    def waiting_count(self) -> int:
        """Reads that wait."""
        return len(self._waiting)

    @property
    def behind_count(self) -> int:
        """Keys of which this node lacks decisions, as far as it knows."""
        return len(self._fetcher.missing)

    def held(self, voter: NodeId) -> tuple[int, int]:
        """Return the cursor up to which a voter's changes have no decision that is missing here."""
        (boot, upto), unheld = self._cursors.get(voter, (0, 0)), self._unheld.get(voter)
        while unheld:
            key, (since, instance) = next(iter(unheld.items()))
            if self._state.ledger.known(key) < instance:
                return boot, since
            del unheld[key]
        return boot, upto

    # inputs

    def list_keys(self, voter: NodeId) -> None:
        """Request a voter's inventory by stream. `on_listed` follows its last page."""
        if self._state.voter_set.ready:
            self._request_inventory(voter, _LIST_NONCE)

    def on_read(self, now_ns: int, read: str, timeout_ns: int) -> None:
        """Start a read, which ends within `timeout_ns`."""
        if read in self._waiting:
            return
        if len(self._waiting) >= READS_MAX or timeout_ns <= 0:
            self._state.out.emit(
                ReadDone(read, False, f"{READS_MAX} reads are pending" if timeout_ns > 0 else "deadline exceeded")
            )
            return
        self._waiting[read] = None
        self._state.timers.set(("read", read), now_ns + timeout_ns)
        if self._round is None:
            self._begin(now_ns)

    def on_read_timeout(self, read: str) -> None:
        """Fail a read that has timed out."""
        if read not in self._waiting:
            return
        del self._waiting[read]
        self._state.out.emit(ReadDone(read, False, "no quorum"))
        if not self._waiting:
            self._round = None
            self._state.timers.cancel(("round", ""))

    def sync_with_voters(self) -> None:
        """Request the inventory of all other voters."""
        for voter in self._state.voter_set.others if self._state.voter_set.ready else ():
            self._request_inventory(voter, 0)

    def close(self) -> tuple[str, ...]:
        """Stop, and return the pending reads for the next engine."""
        reads, self._waiting, self._round = tuple(self._waiting), {}, None
        for read in reads:
            self._state.timers.cancel(("read", read))
        self._state.timers.cancel(("round", ""))
        return reads

    def reset(self) -> None:
        """Discard all reports, because this node is now in another cluster."""
        self._cursors.clear()
        self._votes.clear()
        self._unheld.clear()
        self._fetcher.reset()
        self.pages.clear()
        self._round = None
        self._state.timers.cancel(("round", ""))

    def on_ready(self, now_ns: int) -> None:
        """Restart the read round, because this node has become active in a configuration."""
        ids = self._state.voter_set.ids
        for voter in sorted(self._cursors.keys() - ids):
            self._forget(voter)
        self._round = None
        self._nonce = max(self._nonce, self._state.ledger.boot << _NONCE_BITS)
        self._state.timers.cancel(("round", ""))
        self._idle_syncs = 0
        self._set_sync(now_ns)
        self._begin(now_ns)
        if not self._state.ledger.config.active and not self._cursors:  # or a newcomer gets the keys by gossip, too
            self._sync_with_one()

    def on_change(self, now_ns: int) -> None:
        """Reset the sync backoff after a decision or membership change."""
        if self._idle_syncs:
            self._idle_syncs = 0
            self._set_sync(now_ns)

    def retry_soon(self, now_ns: int) -> None:
        """End the backoff of the read round, because another voter is back, or has reported at last."""
        if self._round is not None and self._round.attempts:
            self._round.attempts = 0
            self._state.timers.set(("round", ""), now_ns + self._state.patience_ns(self._state.retry_ns, 0))

    def on_inventory_request(self, sender: NodeId, message: InventoryRequest) -> None:
        """Respond, as a voter, with the keys that changed."""
        state = self._state
        if message.config_id != state.voter_set.config_id:
            state.drop("other_voters")
            state.reconcile(sender, message.config_id)
        elif not state.voter_set.ready or not state.is_voter:
            state.drop("not_voting")
        else:
            if message.nonce:  # a read waits for the commits of the writes in flight
                self._proposer.series.end()
            boot = state.ledger.boot
            since = message.since if message.boot == boot else 0
            entries, upto, more = state.ledger.inventory(since, message.page_bytes)
            page = Inventory(message.nonce, boot, since, upto, more, entries)
            is_packed = more or message.page_bytes  # a read's list is short
            state.out.send_to(sender, compressed(page) if is_packed else page, _lane(message.nonce))

    def on_inventory(self, now_ns: int, sender: NodeId, message: Inventory) -> None:
        """Merge a voter's report, if it continues the cursor. The last page counts for the read round."""
        state = self._state
        if sender not in state.voter_set.ids:
            state.drop("not_a_voter")
            return
        boot, known = self._cursors.get(sender, (-1, 0))
        if boot != message.boot:
            self._forget(sender)
            known = 0
        if not message.since <= known <= message.upto or not self._are_plausible(message.entries):
            state.drop("stale")
            return
        if len(self._fetcher.missing) + len(self._votes) > MISSING_MAX:
            state.drop("full")  # asked for again when there is room; a read must not overlook it
            return
        self._cursors[sender] = (message.boot, message.upto)
        self._absorb(sender, message.entries, known)
        waiting = self.pages.end(sender) if message.upto > known or not message.more else None
        nonce = max(message.nonce, waiting.nonce) if waiting else message.nonce
        if message.more and message.upto > message.since:
            self._request_inventory(sender, nonce, is_next_page=True)
        else:
            if self._round is not None and message.nonce == self._round.nonce:
                if sender not in self._round.reported:
                    self.retry_soon(now_ns)
                self._round.reported.add(sender)
            if nonce > message.nonce:
                self._request_inventory(sender, nonce)
            if message.nonce:
                self.on_listed(sender, self._cursors[sender])
        self._check(now_ns)

    def on_timer(self, now_ns: int) -> None:
        """Resend to the voters that have not reported, and recover the keys that block the round."""
        current, state = self._round, self._state
        if current is None:
            return
        current.attempts += 1
        state.timers.set(("round", ""), now_ns + state.patience_ns(state.retry_ns, current.attempts))
        for voter in state.voter_set.others:
            if voter not in current.reported:
                self._request_inventory(voter, current.nonce)
        if len(current.reported) >= state.voter_set.needed:
            for key in self._blocked(current):
                if not self._fetcher.is_coming(key):  # else each voter would send the decision once more
                    self._proposer.recover(now_ns, key)

    def on_sync(self, now_ns: int) -> None:
        """Anti-entropy: request the inventory of one random voter."""
        self._idle_syncs += 1
        self._set_sync(now_ns)
        self._sync_with_one()

    def _sync_with_one(self) -> None:
        others = self._state.voter_set.others
        if self._state.voter_set.ready and others and self._round is None:
            self._request_inventory(self._state.rng.choice(others), 0)

    def _settle(self, key: str, instance: int) -> None:
        votes = self._votes.get(key)
        if votes is not None:
            left = {voter: vote for voter, vote in votes.items() if vote[0] > instance}
            if left:
                self._votes[key] = left
            else:
                del self._votes[key]

    def on_decided(self, now_ns: int, key: str, instance: int) -> None:
        """An instance is settled here."""
        if self._votes:
            self._settle(key, instance)
        if key in self._fetcher.missing:
            self._fetcher.on_decided(now_ns, key)
        self.on_change(now_ns)
        if self._round is not None:
            self._check(now_ns)

    def on_rebased(self, now_ns: int) -> None:
        """A compaction took effect here: nothing is missing or open in the instances that it skipped."""
        known = self._state.ledger.known
        for key in list(self._votes):
            self._settle(key, known(key))
        for key in [key for key, each in self._fetcher.missing.items() if each.instance <= known(key)]:
            self._fetcher.discard(now_ns, key)

    def on_empty(self, now_ns: int, key: str) -> None:
        """Discard a key's reported votes, because a recovery found that nothing was chosen."""
        self._votes.pop(key, None)
        self._fetcher.discard(now_ns, key)
        self._check(now_ns)

    # steps

    def _are_plausible(self, entries: tuple[InventoryEntry, ...]) -> bool:
        return all(is_key(entry.key) and 0 <= entry.decided <= self._state.number_max for entry in entries)

    def _begin(self, now_ns: int) -> None:
        state = self._state
        if not self._waiting or not state.voter_set.ready:
            return
        self._nonce += 1
        current = self._round = ReadRound(self._nonce, tuple(self._waiting))
        state.timers.set(("round", ""), now_ns + state.patience_ns(state.retry_ns, 0))
        for voter in state.voter_set.others:
            self._request_inventory(voter, current.nonce)
        if state.is_voter:
            self._absorb_own()
            current.reported.add(state.me)
        self._check(now_ns)

    def _absorb_own(self) -> None:
        """Merge this voter's own inventory, without messages."""
        state = self._state
        _, since = self._cursors.get(state.me, (0, 0))
        more = True
        while more:
            entries, since, more = state.ledger.inventory(since)
            self._absorb(state.me, entries)
        self._cursors[state.me] = (state.ledger.boot, since)

    def _absorb(self, voter: NodeId, entries: tuple[InventoryEntry, ...], since: int = 0) -> None:
        self.held(voter)  # drops what has come since the last report
        for entry in entries:
            known = self._state.ledger.known(entry.key)
            if entry.decided > known:
                self._fetcher.want(entry.key, entry.decided, voter, entry.size)
                unheld = self._unheld.setdefault(voter, OrderedDict())
                if entry.decided > unheld.get(entry.key, (0, 0))[1]:  # pages may overlap
                    unheld[entry.key] = since, entry.decided
                    unheld.move_to_end(entry.key)
            votes = self._votes.get(entry.key)
            if entry.open_epoch is not None and entry.decided + 1 > known:
                self._votes.setdefault(entry.key, {})[voter] = (entry.decided + 1, entry.open_epoch)
            elif votes is not None and votes.pop(voter, None) is not None and not votes:
                del self._votes[entry.key]

    def _blocked(self, current: ReadRound) -> list[str]:
        """Return keys that block the round: missing decisions, and votes that may be part of a quorum."""
        voter_set = self._state.voter_set
        found = list(islice(self._fetcher.missing, RECOVERIES_PER_ROUND_MAX))
        silent = voter_set.ids - current.reported
        for key, votes in self._votes.items():
            if len(found) >= RECOVERIES_PER_ROUND_MAX:
                break
            if key == VOTERS_KEY:
                continue
            voters = voter_set.ids & votes.keys()
            is_older = any(votes[voter][1] != voter_set.epoch for voter in sorted(voters))
            if is_older or len(voters | silent) >= voter_set.needed:
                found.append(key)
        return found

    def _check(self, now_ns: int) -> None:
        """Complete the round if a quorum has reported and no key blocks it."""
        current, voter_set = self._round, self._state.voter_set
        if self._state.ledger.config.closes:  # the next engine may have decided more
            return
        if current is None or not voter_set.ready or self._state.is_paused or len(current.reported) < voter_set.needed:
            return
        if self._blocked(current):
            return
        self._round = None
        self._state.timers.cancel(("round", ""))
        for read in current.reads:
            if read in self._waiting:
                del self._waiting[read]
                self._state.timers.cancel(("read", read))
                self._state.out.emit(ReadDone(read, True))
        self._begin(now_ns)

    def _request_inventory(self, voter: NodeId, nonce: int, *, is_next_page: bool = False) -> None:
        config_id, (boot, since) = self._state.voter_set.config_id, self._cursors.get(voter, (0, 0))
        if is_next_page or voter in self.pages:
            page_bytes = self._fetcher.page_bytes(voter)
            self.pages.send(voter, InventoryRequest(config_id, nonce or _LIST_NONCE, boot, since, page_bytes))
        else:
            self._state.out.send_to(voter, InventoryRequest(config_id, nonce, boot, since), _lane(nonce))

    def _forget(self, voter: NodeId) -> None:
        """Discard the reports of a voter that restarted or was removed."""
        self._cursors.pop(voter, None)
        self._unheld.pop(voter, None)
        self.pages.end(voter)
        for key in [key for key, votes in self._votes.items() if votes.pop(voter, None) is not None and not votes]:
            del self._votes[key]

    def _set_sync(self, now_ns: int) -> None:
        self._state.timers.set(("sync", ""), now_ns + self._state.backoff_ns(SYNC_INTERVAL_NS, self._idle_syncs))


def _lane(nonce: int) -> Lane:
    """Use a stream for a read. A background sync tolerates loss and is not worth a connection."""
    return "stream" if nonce else "datagram"
