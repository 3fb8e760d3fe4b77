"""Transfers decisions, accepted values and high promises from the previous configuration to a new acceptor."""

from collections import defaultdict

from mpreg_consensus_quorum.acceptor import is_plausible_vote
from mpreg_consensus_quorum.fetcher import Fetcher
from mpreg_consensus_quorum.messages import (
    VOTERS_KEY,
    Accepted,
    Ballot,
    StateTransferPage,
    StateTransferRequest,
    TransferEntry,
    first_round,
    is_key,
    noop,
)
from mpreg_consensus_quorum.pings import PageRequests
from mpreg_consensus_quorum.reader import Reader
from mpreg_consensus_quorum.records import Promised, Voted
from mpreg_consensus_quorum.state import PaxosState
from mpreg_core import NodeId

MANUAL_ATTEMPTS_MAX = 8
"""With manual voting, how often all previous voters are asked before enough of them will do."""


class Source:
    """Progress of the transfer from one previous voter.

    `boot` and `upto` are the cursor in its change log. `ahead` maps a key to a decided instance that is missing here,
    `open` to the instance and value that it accepted, and `promised` to the instance and ballot that it promised.
    """

    def __init__(self, boot: int = 0) -> None:
        self.boot = boot
        self.upto = 0
        self.complete = False
        self.is_active = False
        self.ahead: dict[str, int] = {}
        self.open: dict[str, tuple[int, Accepted]] = {}
        self.promised: dict[str, tuple[int, Ballot]] = {}


class StateTransfer:
    """Both sides of the transfer: requests and merges pages, and serves them to later voters."""

    def __init__(self, state: PaxosState, reader: Reader, fetcher: Fetcher) -> None:
        self._state = state
        self._reader = reader
        self._fetcher = fetcher
        self.pages = PageRequests[StateTransferRequest](state.out, state.pings)
        self._sources: dict[NodeId, Source] = {}
        self._attempts = 0

    def begin(self, before: tuple[NodeId, ...]) -> None:
        """Start a transfer from these voters. A source of an earlier transfer sends only its later changes."""
        self._sources = {node: self._sources.get(node, Source()) for node in before}
        self.pages.clear()
        for source in self._sources.values():
            source.complete = source.is_active = False
        self._attempts = 0

    def request_pages(self) -> None:
        """Request the next page from each source that has not finished."""
        self._attempts += 1
        for node, source in sorted(self._sources.items()):
            if node != self._state.me and not (source.complete and source.is_active):
                self._request_page(node, source)

    def _request_page(self, node: NodeId, source: Source) -> None:
        config_id, held = self._state.voter_set.config_id, self._reader.held(node)
        self.pages.send(node, StateTransferRequest(config_id, source.boot, source.upto, held))

    def on_transfer_page(self, sender: NodeId, message: StateTransferPage) -> bool:
        """Merge a page; a later entry for a key replaces an earlier one. False if the page was dropped."""
        voter_set, source = self._state.voter_set, self._sources.get(sender)
        is_due = message.config_id == voter_set.config_id and not voter_set.ready
        if is_due and source is not None and source.boot != message.boot:
            self._sources[sender] = source = Source(message.boot)
        is_next = source is not None and message.since <= source.upto <= message.upto
        if not is_due or source is None or not is_next or not self._are_plausible(message.entries):
            self._state.drop("stale")
            return False
        for entry in message.entries:
            if entry.key == VOTERS_KEY:  # the previous voters cannot have voted on the next configuration
                continue
            source.open.pop(entry.key, None)
            if entry.decided > self._state.ledger.known(entry.key):
                source.ahead[entry.key] = entry.decided
                self._fetcher.on_gap(entry.key, entry.decided, sender, entry.size)
            if entry.accepted is not None:
                source.open[entry.key] = (entry.decided + 1, entry.accepted)
            if entry.promised.round >= first_round(voter_set.epoch):
                source.promised[entry.key] = (entry.decided + 1, entry.promised)
        is_repeat, source.upto = message.more and message.upto == source.upto, message.upto
        source.complete, source.is_active = not message.more, message.is_active
        if not is_repeat:
            self.pages.end(sender)
            if message.more:
                self._request_page(sender, source)
        return True

    def _are_plausible(self, entries: tuple[TransferEntry, ...]) -> bool:
        number_max = self._state.number_max
        return all(
            is_key(entry.key)
            and 0 <= entry.decided <= number_max
            and entry.promised.round <= number_max
            and is_plausible_vote(entry.key, entry.accepted, number_max)
            for entry in entries
        )

    def serve(self, requester: NodeId, message: StateTransferRequest) -> bool:
        """Send a page to a voter of the next configuration. False if this node does not know that one yet."""
        state, config, config_id = self._state, self._state.ledger.config, message.config_id
        if config_id.epoch > config.epoch:
            return False
        if not config.has_votes_of(config_id.epoch - 1):
            state.drop("not_active")
        else:
            since = message.since if message.boot == state.boot else 0
            held_boot, held = message.held
            entries, upto, more = state.ledger.transfer_page(since, held if held_boot == state.boot else 0)
            state.out.send_to(
                requester,
                StateTransferPage(config_id, state.boot, since, upto, more, entries, config.active >= config_id.epoch),
            )
        return True

    def is_complete(self) -> bool:
        """True if the finished sources intersect every quorum of the previous configuration.

        With manual voting, the others are awaited too for a while: they know whether a proposal still needs votes.

        A source need not have been active in the previous configuration. The sources also intersect the quorum that
        decided the current one, so one of them was, and holds what was chosen earlier.

        One source that is active in the current configuration is enough, because it has completed this transfer itself.
        """
        complete, sources = self._complete_sources(), len(self._sources)
        if not self._state.is_auto_voting and self._attempts < MANUAL_ATTEMPTS_MAX and complete < sources:
            return False
        has_active = any(it.is_active and it.complete and not it.ahead for it in self._sources.values())
        return has_active or (bool(sources) and complete > sources - self._needed)

    @property
    def _needed(self) -> int:
        return self._state.voter_set.needed_of(len(self._sources))

    def _complete_sources(self) -> int:
        ledger, complete = self._state.ledger, 0
        for node, source in self._sources.items():
            if node == self._state.me:
                complete += ledger.config.has_votes_of(ledger.config.epoch - 1)
                continue
            while source.ahead:  # one that is missing is enough to know
                key, decided = source.ahead.popitem()
                if ledger.known(key) < decided:
                    source.ahead[key] = decided
                    break
            complete += source.complete and not source.ahead
        return complete

    def adopt_promises(self) -> None:
        """Adopt the reported promises that reach into the rounds of this configuration.

        An earlier voter may hold a value from such a ballot. A quorum promised that ballot, so a source reports it, and
        no value is chosen below it here.
        """
        ledger = self._state.ledger
        for source in self._sources.values():
            for key, (instance, ballot) in sorted(source.promised.items()):
                if instance == ledger.known(key) + 1:
                    record = Promised(key, instance, ballot)
                    ledger.apply(record)
                    self._state.out.persist(record)
            source.promised = {key: each for key, each in source.promised.items() if each[0] > ledger.known(key) + 1}

    def adopt_accepted(self) -> None:
        """Adopt, for each key, the reported value with the highest ballot as this acceptor's own.

        With manual voting, a value that too few accepted was not chosen, and the no-op is adopted instead. That
        is known only of earlier configurations. An active source may have accepted the value again, and it may be
        chosen in that ballot. So the no-op's ballot stays below those of this configuration.
        """
        state, ledger, incomplete = self._state, self._state.ledger, len(self._sources) - self._complete_sources()
        noop_ballot_max = Ballot(first_round(ledger.config.epoch), "", 0)
        votes = defaultdict[str, list[Accepted]](list)
        for source in self._sources.values():
            for key, (instance, accepted) in source.open.items() if source.complete else ():
                if instance == ledger.known(key) + 1 and accepted.epoch < ledger.config.epoch:
                    votes[key].append(accepted)
        for key, reported in sorted(votes.items()):
            own = slot.accepted if (slot := ledger.slots.get(key)) else None
            best = max(reported, key=lambda each: each.ballot)
            same = sum(each is not None and each.proposal.id == best.proposal.id for each in (own, *reported))
            may_be_chosen = state.is_auto_voting or same + incomplete >= self._needed
            if not may_be_chosen:
                best = Accepted(min(best.ballot, noop_ballot_max), noop(key, state.me), best.epoch)
            if own is not None and own.ballot >= best.ballot:
                continue
            record = Voted(ledger.known(key) + 1, best.ballot, best.proposal, best.epoch)
            ledger.apply(record)
            state.out.persist(record)
        for source in self._sources.values():  # the next transfer requests only later changes
            source.open = {key: vote for key, vote in source.open.items() if vote[0] > ledger.known(key)}
