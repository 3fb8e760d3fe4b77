"""The proposer: brings this node's proposals, one a key at a time, through the two phases until they are decided.

A proposal competes for the next undecided instance of its key. When another one wins that, it goes on to the instance
after, until its time is up: so rivals are decided one after the other, in one order everywhere, and none is lost. Only
a proposal that names the decision it must follow (`Proposal.after`) ends there.

Phase 1 is there to find votes of lower ballots, and to keep further ones from being cast. The lowest ballots of an
instance, those of round 0, belong to the node whose proposal was decided last, for one proposal. Nothing is below them,
so this node goes to phase 2 at once. If it fails there, it goes on with higher rounds, as all others do. So a key that
one node writes again and again needs one round trip for each decision. This is the idea of Multi-Paxos (Lamport 2001,
section 3), for each key.
"""

from collections import OrderedDict, deque
from collections.abc import Callable, Iterable

from msgspec import structs

from mpreg_consensus_quorum.campaign import Campaign, is_out_of_reach, possibly_chosen
from mpreg_consensus_quorum.desk import Desk
from mpreg_consensus_quorum.messages import (
    NOTHING,
    VOTERS_KEY,
    Accept,
    Ballot,
    Commit,
    Decision,
    Nack,
    Prepare,
    Promise,
    Reject,
    Vote,
    is_own,
    is_well_formed,
    nothing,
    roll_of,
)
from mpreg_consensus_quorum.voter import is_plausible_vote
from mpreg_core import NodeId, Proposal
from mpreg_core.toolbox import overtaken_at

MINE_MAX = 10_000
"""Keys of which a node remembers that the next decision may be quick."""

_BACKOFF_SHARE = 16
"""The first wait after a lost race is this part of the retry interval: a few round trips."""


class Proposer:
    """All campaigns of this node. `learn(now_ns, decision)` is called with what it finds decided."""

    def __init__(
        self, desk: Desk, *, learn: Callable[[int, Decision], None], found_empty: Callable[[int, str], None]
    ) -> None:
        self._desk = desk
        self._learn = learn
        self._found_empty = found_empty
        self._campaigns: dict[str, Campaign] = {}
        self._queues: dict[str, deque[Proposal]] = {}
        self._parked: OrderedDict[str, None] = OrderedDict()
        self._next_is_mine: dict[str, int] = {}  # key -> the instance whose lowest ballot this node has not used yet
        self._in_doubt = desk.ledger.open_keys()  # those whose last decision an earlier life may not have written down
        self.open: dict[str, Proposal] = {}  # of this node, by id

    @property
    def campaign_count(self) -> int:
        """Campaigns that run or are parked."""
        return len(self._campaigns)

    def is_deciding(self, key: str) -> bool:
        """True while a proposal of this node for a key is under way."""
        campaign = self._campaigns.get(key)
        return campaign is not None and campaign.proposal is not None

    # inputs

    def doubt(self, keys: Iterable[str]) -> None:
        """Have the open votes for these keys settled, as soon as this node takes part again."""
        self._in_doubt += keys

    def propose(self, now_ns: int, proposal: Proposal) -> None:
        """A new proposal of this node. The same id again changes nothing."""
        desk = self._desk
        if desk.tracker.get(proposal.id) is not None:
            desk.drop("known_proposal")
            return
        has_room = is_well_formed(proposal) and desk.ledger.has_room(proposal.key, len(proposal.value))
        if not has_room or len(self.open) >= desk.open_max or desk.out.is_stalled:
            desk.drop("refused_proposal")
            desk.end(now_ns, proposal, "rejected", {})
            return
        desk.tracker.add(proposal, desk.electorate.needed, len(desk.electorate.ids))
        self.open[proposal.id] = proposal
        desk.timers.set(("proposal", proposal.id), now_ns + proposal.timeout_ns)
        self._queues.setdefault(proposal.key, deque()).append(proposal)
        self._start_next(now_ns, proposal.key)

    def decide(self, now_ns: int, proposal: Proposal) -> None:
        """Have a proposal of the engine itself decided; no use while one for its key is being decided."""
        key = proposal.key
        if not self.is_deciding(key):
            self._begin(now_ns, Campaign(key, self._desk.ledger.known(key) + 1, proposal, now_ns + proposal.timeout_ns))

    def recover(self, now_ns: int, key: str) -> None:
        """Find out what was chosen in the key's open instance, and finish it; no use where a campaign does so."""
        campaign = self._campaigns.get(key)
        can_begin = self._desk.ledger.has_room(key, 0) and not self._desk.is_over(key)
        if (campaign is None or campaign.parked) and can_begin:
            give_up_ns = now_ns + self._desk.recovery_ns
            self._begin(now_ns, Campaign(key, self._desk.ledger.known(key) + 1, None, give_up_ns))

    def on_ready(self, now_ns: int) -> None:
        """The voters are others, or this node may take part from now on: all ballots start anew."""
        for key in sorted(self._parked):
            del self._campaigns[key]
        self._parked.clear()
        for key in sorted(self._campaigns):
            if self._desk.is_over(key):
                self._campaigns[key].stop()
                self._desk.timers.cancel(("campaign", key))
            else:
                self._begin(now_ns, self._campaigns[key])
        for key in sorted(self._queues):
            self._start_next(now_ns, key)
        while self._in_doubt and not self._desk.is_paused:
            self.recover(now_ns, self._in_doubt.pop())

    def close(self, now_ns: int) -> None:
        """Nothing is decided here any more. What is open, and can still be decided, is for the next engine."""
        desk = self._desk
        for proposal in list(self.open.values()):
            if index := overtaken_at(proposal, desk.ledger.newest(proposal.key), desk.ledger.horizon):
                del self.open[proposal.id]
                desk.end(now_ns, proposal, "rejected", {}, index)
            desk.timers.cancel(("proposal", proposal.id))
        desk.tracker.keep(self.open.values(), desk.electorate.needed, len(desk.electorate.ids))

    def on_rebased(self, now_ns: int, *, knows_all: bool) -> None:
        """A compaction took effect here. A campaign for an instance that it skipped begins anew.

        Unless this node `knows_all` that was decided before, its proposal may have been decided, and forgotten since.
        """
        ledger = self._desk.ledger
        for key, campaign in sorted(self._campaigns.items()):
            if campaign.instance > ledger.known(key):
                continue
            self._remove(campaign)
            own = campaign.proposal
            if own is None or own.id not in self.open:
                continue
            if knows_all or own.id not in campaign.asked or own.above >= ledger.horizon.floor:
                self._queues.setdefault(key, deque()).appendleft(own)
            else:
                del self.open[own.id]
                self._desk.end(now_ns, own, "timeout", {})
        self._next_is_mine = {key: at for key, at in self._next_is_mine.items() if at > ledger.known(key)}

    def start_over(self) -> None:
        """Nothing that was asked for counts any more: the open proposals wait for their turn again."""
        for key, campaign in sorted(self._campaigns.items()):
            self._desk.timers.cancel(("campaign", key))
            if campaign.proposal is not None and campaign.proposal.id in self.open:
                self._queues.setdefault(key, deque()).appendleft(campaign.proposal)
        self._campaigns.clear()
        self._parked.clear()
        self._in_doubt.clear()
        self._next_is_mine.clear()

    def on_promise(self, now_ns: int, sender: NodeId, message: Promise) -> None:
        """Phase 2a: with a quorum of promises, ask for votes on what may have been chosen, else on one's own."""
        campaign = self._current(sender, message)
        if campaign is None or campaign.phase != "prepare" or campaign.parked:
            return
        desk, accepted = self._desk, message.accepted
        if sender != desk.me and not is_plausible_vote(campaign.key, accepted, desk.number_max):
            self._desk.drop("malformed")
            return
        campaign.promises[sender] = accepted
        electorate = self._desk.electorate
        if not electorate.is_enough(campaign.promises.keys(), campaign.key):
            return
        is_list = campaign.key == VOTERS_KEY  # a no to it is not for ever: see `voter`
        for_good = {} if is_list else campaign.noes
        value = possibly_chosen(campaign.promises, for_good, electorate.ids, electorate.needed, electorate.epoch)
        refusers = campaign.noes.get(value.id, set()) if is_list and value is not None else set()
        if refusers - campaign.promises.keys() - electorate.forgot:
            return  # only their promises show that they have not voted for the list since
        value = value or (nothing(campaign.key, desk.me) if campaign.refusers else campaign.proposal)
        if value is None:
            self._remove(campaign)
            self._found_empty(now_ns, campaign.key)
            return
        campaign.ask(value)
        self._ask(now_ns, campaign)

    def on_vote(self, now_ns: int, sender: NodeId, message: Vote) -> None:
        """Count a vote: `needed` yes decide; more no than can be spared end the proposal."""
        campaign = self._current(sender, message)
        if campaign is None or campaign.phase != "accept" or campaign.value is None:
            return
        if sender in campaign.yes or sender in campaign.no:
            self._desk.drop("double_vote")
            return
        value, electorate = campaign.value, self._desk.electorate
        self._desk.tracker.vote(value.id, sender, message.yes)
        if message.yes:
            campaign.yes.add(sender)
            if electorate.is_enough(campaign.yes, campaign.key):
                self._decided(now_ns, campaign, value)
            return
        campaign.no.add(sender)
        noes = campaign.noes.setdefault(value.id, set())
        noes.add(sender)
        is_older = value.id in campaign.asked_before
        if is_out_of_reach(len(noes & electorate.ids), len(electorate.ids), electorate.needed, is_older=is_older):
            self._refused(now_ns, campaign, value)

    def on_nack(self, now_ns: int, sender: NodeId, message: Nack) -> None:
        """A higher ballot is about: when too many voters follow it, wait for a while and run a higher one still."""
        desk = self._desk
        campaign = self._current(sender, message)
        if campaign is None:
            return
        slot = desk.ledger.slot(campaign.key)
        if not campaign.ballot < message.promised or message.promised.round > desk.number_max:
            desk.drop("malformed")
            return
        slot.round = max(slot.round, message.promised.round)
        campaign.nacked.add(sender)
        if len(campaign.nacked) > desk.electorate.spare and campaign.phase != "idle":
            self._back_off(now_ns, campaign)

    def on_timer(self, now_ns: int, key: str) -> None:
        """Ask again whoever has not answered, or start a new ballot when this one is beaten."""
        campaign = self._campaigns[key]
        assert not campaign.parked
        if (campaign.proposal is None or is_own(key)) and now_ns >= campaign.give_up_ns:
            self._remove(campaign)
        elif campaign.phase == "idle" or campaign.nacked or not campaign.ballot.round:
            self._begin(now_ns, campaign)
        else:
            campaign.attempts += 1
            self._ask(now_ns, campaign)

    def on_time_out(self, now_ns: int, proposal: str) -> None:
        """A proposal's time is up: undecided. Late votes still count, for what is chosen is chosen."""
        tracked = self._desk.tracker.get(proposal)
        ended = self.open.pop(proposal, None) or (tracked.proposal if tracked else None)
        if ended is None or (tracked is not None and tracked.status != "pending"):
            return
        self._desk.end(now_ns, ended, "timeout", {})
        key = ended.key
        campaign = self._campaigns.get(key)
        if campaign is not None and campaign.proposal is not None and campaign.proposal.id == proposal:
            self._park(campaign)
        self._start_next(now_ns, key)

    def on_decided(self, now_ns: int, decision: Decision, known_before: int) -> None:
        """An instance is settled: the campaign for it ends, its proposal goes on to the next one if it lost."""
        key = decision.proposal.key
        self._next_is_mine.pop(key, None)
        if self.open.pop(decision.proposal.id, None) is not None and len(self._next_is_mine) < MINE_MAX:
            self._next_is_mine[key] = decision.instance + 1
        campaign = self._campaigns.get(key)
        if campaign is not None and campaign.instance <= decision.instance:
            self._remove(campaign)
            own = campaign.proposal
            if campaign.refusers:
                self._reject(now_ns, campaign)
            elif own is not None and own.id in self.open:
                if decision.instance == known_before + 1:
                    self._queues.setdefault(key, deque()).appendleft(own)
                else:  # what became of it in the instances that nobody remembers is not known: never try it twice
                    self.open.pop(own.id, None)
                    self._desk.end(now_ns, own, "timeout", {})
        self._start_next(now_ns, key)

    def greet(self, to: NodeId) -> None:
        """A voter is there from now on: repeat what was asked before."""
        for key in sorted(self._campaigns):
            self.resend(to, key)

    def resend(self, to: NodeId, key: str) -> None:
        """A voter lagged and catches up now: repeat what it could not answer."""
        campaign = self._campaigns.get(key)
        if campaign is None or campaign.parked or campaign.phase == "idle":
            return
        if to in self._desk.electorate.ids and to not in campaign.answered():
            self._desk.out.answer(to, self._question(campaign))

    # steps

    def _start_next(self, now_ns: int, key: str) -> None:
        """Give the key to the next proposal that waits, unless one is under way. A recovery makes place."""
        electorate = self._desk.electorate
        if not electorate.ready or self._desk.is_closing or self._desk.is_over(key):
            return
        campaign = self._campaigns.get(key)
        if campaign is not None and campaign.proposal is not None and not campaign.parked:
            return
        queue = self._queues.get(key)
        known, newest = self._desk.ledger.known(key), self._desk.ledger.newest(key)
        while queue:
            proposal = queue.popleft()
            if proposal.id not in self.open:
                continue
            index = overtaken_at(proposal, newest, self._desk.ledger.horizon)
            if not index:
                if newest > max(known, proposal.above):
                    proposal = structs.replace(proposal, above=newest)
                campaign = Campaign(key, known + 1, proposal, now_ns + proposal.timeout_ns)
                is_mine = self._next_is_mine.pop(key, 0) == known + 1 and key not in self._campaigns
                if is_mine and not electorate.has_older:
                    self._begin_with_votes(now_ns, campaign, proposal)
                else:
                    self._begin(now_ns, campaign)
                break
            self.open.pop(proposal.id, None)  # another one took the place that it was for
            self._desk.end(now_ns, proposal, "rejected", {}, index)
        if not queue:
            self._queues.pop(key, None)

    def _begin(self, now_ns: int, campaign: Campaign) -> None:
        """Phase 1a. The round is above all that were heard of or used here, so no ballot serves two proposals."""
        desk, key = self._desk, campaign.key
        self._campaigns[key] = campaign
        self._parked.pop(key, None)
        slot = desk.ledger.slot(key)
        slot.round = max(slot.round, slot.promised.round) + 1
        campaign.begin(Ballot(slot.round, desk.me, desk.ledger.boot), desk.electorate.epoch)
        self._ask(now_ns, campaign)

    def _begin_with_votes(self, now_ns: int, campaign: Campaign, proposal: Proposal) -> None:
        """Phase 2a of the lowest ballot, which nobody else has and this node uses once."""
        desk = self._desk
        self._campaigns[campaign.key] = campaign
        campaign.begin(Ballot(0, desk.me, desk.ledger.boot), desk.electorate.epoch)
        campaign.ask(proposal)
        self._ask(now_ns, campaign)

    def _ask(self, now_ns: int, campaign: Campaign) -> None:
        """Send the phase's question to all that have not answered it, and set the time of the next try."""
        desk = self._desk
        wait_ns = desk.wait_ns(desk.retry_ns, campaign.attempts)
        desk.timers.set(("campaign", campaign.key), now_ns + wait_ns)
        answered = campaign.answered()
        question = self._question(campaign)
        desk.out.send((node for node in desk.electorate.others if node not in answered), question)
        if desk.is_voter and desk.me not in answered and campaign.asked_self != (campaign.ballot, campaign.phase):
            campaign.asked_self = (campaign.ballot, campaign.phase)
            desk.out.to_self(question)

    def _question(self, campaign: Campaign) -> Prepare | Accept:
        stamp = self._desk.electorate.stamp
        if campaign.phase == "accept":
            assert campaign.value is not None
            return Accept(stamp, campaign.key, campaign.instance, campaign.ballot, campaign.value)
        return Prepare(stamp, campaign.key, campaign.instance, campaign.ballot)

    def _decided(self, now_ns: int, campaign: Campaign, value: Proposal) -> None:
        desk = self._desk
        if value.id == NOTHING:
            self._remove(campaign)
            self._reject(now_ns, campaign)
            self._start_next(now_ns, campaign.key)
            return
        no = tuple(sorted(campaign.noes.get(value.id, ())))
        decision = Decision(campaign.instance, value, desk.electorate.epoch, tuple(sorted(campaign.yes)), no)
        roll = roll_of(value)
        to = sorted({*desk.electorate.others, value.proposer, *(roll.ids if roll else ())})
        desk.out.send(to, Commit(desk.electorate.stamp.cluster, decision, campaign.instance - 1))
        self._learn(now_ns, decision)

    def _refused(self, now_ns: int, campaign: Campaign, value: Proposal) -> None:
        """A proposal is out of reach in this instance: one's own is over, another's no longer stands in the way.

        The next voters may not know who refused it. So the present ones vote for nothing before it ends.
        """
        own = campaign.proposal
        if own is None or value.id != own.id or campaign.refusers:
            self._back_off(now_ns, campaign)
        elif own.id in self.open:
            campaign.refusers = tuple(sorted(campaign.noes[own.id]))
            self._begin(now_ns, campaign)
        else:
            self._remove(campaign)
            self._start_next(now_ns, campaign.key)

    def _reject(self, now_ns: int, campaign: Campaign) -> None:
        """Nobody will ever decide the proposal of a campaign."""
        own, desk = campaign.proposal, self._desk
        if own is not None and self.open.pop(own.id, None) is not None:
            desk.out.send(desk.electorate.others, Reject(own.id, campaign.refusers))
            desk.end(now_ns, own, "rejected", dict.fromkeys(campaign.refusers, False))

    def _back_off(self, now_ns: int, campaign: Campaign) -> None:
        """Let others finish, then run a higher ballot."""
        if campaign.parked:
            return
        campaign.phase = "idle"
        wait_ns = self._desk.wait_ns(self._desk.retry_ns // _BACKOFF_SHARE, campaign.attempts)
        campaign.attempts += 1
        self._desk.timers.set(("campaign", campaign.key), now_ns + wait_ns)

    def _park(self, campaign: Campaign) -> None:
        campaign.parked = True
        self._desk.timers.cancel(("campaign", campaign.key))
        self._parked[campaign.key] = None
        if len(self._parked) > self._desk.open_max:
            oldest, _ = self._parked.popitem(last=False)
            del self._campaigns[oldest]

    def _remove(self, campaign: Campaign) -> None:
        self._desk.timers.cancel(("campaign", campaign.key))
        self._parked.pop(campaign.key, None)
        self._campaigns.pop(campaign.key, None)

    def _current(self, sender: NodeId, message: Promise | Vote | Nack) -> Campaign | None:
        """The campaign that an answer belongs to, if the sender has a say in it."""
        campaign = self._campaigns.get(message.key)
        if sender not in self._desk.electorate.ids:
            self._desk.drop("not_a_voter")
        elif campaign is None or (message.instance, message.ballot) != (campaign.instance, campaign.ballot):
            self._desk.drop("stale")
        else:
            return campaign
        return None
