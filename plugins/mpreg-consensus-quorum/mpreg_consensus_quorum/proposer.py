"""Paxos proposer: runs prepare and accept for this node's proposals, one proposal per key at a time.

A proposal competes for the next undecided instance of its key. If another wins, it moves on to the following instance
until it times out. So competing proposals are decided in one order, and none is lost. Only a proposal with a
compare-and-swap condition (`Proposal.after`) is rejected instead. Each lost instance lets a node begin one round
higher, until it wins. Otherwise the ids would break each tie, and the node with the lowest id would starve.

Phase 1 finds the values accepted in lower ballots, and prevents further ones. Round 0 of an instance belongs to the
node whose proposal was decided last, for one proposal. No ballot is lower, so that node skips phase 1. If it fails, it
uses higher rounds like any other. So repeated writes of a key by one node take one round trip each. This is the idea of
Multi-Paxos (Lamport 2001, section 3), applied per key.
"""

from collections import OrderedDict, deque
from collections.abc import Callable, Iterable

from msgspec import structs

from mpreg_consensus_quorum.acceptor import is_plausible_vote
from mpreg_consensus_quorum.campaign import Campaign, is_out_of_reach, possibly_chosen
from mpreg_consensus_quorum.messages import (
    BATCHED_BYTES_MAX,
    NOOP,
    VOTERS_KEY,
    Accept,
    Ballot,
    Chosen,
    Commit,
    Decision,
    Nack,
    Prepare,
    Promise,
    Reject,
    Vote,
    first_round,
    is_internal,
    is_sent_once,
    is_well_formed,
    noop,
    voter_config_of,
)
from mpreg_consensus_quorum.series import Series
from mpreg_consensus_quorum.state import PaxosState
from mpreg_core import DATAGRAM_BYTES_MAX, NodeId, Proposal
from mpreg_core.toolbox import overtaken_at

FAST_PATH_KEYS_MAX = 10_000
"""Limit on the keys for which this node remembers that it owns round 0."""

_BACKOFF_SHARE = 16
"""Divides the retry interval to give the first backoff after a lost ballot: a few round trips."""


class Proposer:
    """This node's campaigns. `learn(now_ns, decision)` is called for each value that it finds chosen."""

    def __init__(
        self, state: PaxosState, *, learn: Callable[[int, Decision], None], found_empty: Callable[[int, str], None]
    ) -> None:
        self._state = state
        self._learn = learn
        self._found_empty = found_empty
        self._campaigns: dict[str, Campaign] = {}
        self._queues: dict[str, deque[Proposal]] = {}
        self._parked: OrderedDict[str, None] = OrderedDict()
        self._fast_path: dict[str, int] = {}  # key -> the instance whose round 0 this node owns, unused
        self._in_doubt = state.ledger.open_keys()  # keys whose last decision an earlier run may not have written
        self.open: dict[str, Proposal] = {}  # of this node, by id
        self.series = Series(state)

    @property
    def campaign_count(self) -> int:
        """Campaigns that run or are parked."""
        return len(self._campaigns)

    def is_deciding(self, key: str) -> bool:
        """True while a proposal of this node for a key is under way."""
        campaign = self._campaigns.get(key)
        return campaign is not None and campaign.proposal is not None

    # inputs

    def mark_in_doubt(self, keys: Iterable[str]) -> None:
        """Recover the open instances of these keys when this node is next active."""
        self._in_doubt += keys

    def propose(self, now_ns: int, proposal: Proposal) -> None:
        """A new proposal of this node. The same id again changes nothing."""
        state = self._state
        if state.tracker.get(proposal.id) is not None:
            state.drop("known_proposal")
            return
        has_room = is_well_formed(proposal) and state.ledger.has_room(proposal.key, len(proposal.value))
        if not has_room or len(self.open) >= state.open_max or state.out.is_stalled:
            state.drop("refused_proposal")
            state.end(now_ns, proposal, "rejected", {})
            return
        state.tracker.add(proposal, state.voter_set.needed, len(state.voter_set.ids))
        self.series.on_proposal(now_ns, is_concurrent=bool(self.open))
        self.open[proposal.id] = proposal
        state.timers.set(("proposal", proposal.id), now_ns + proposal.timeout_ns)
        self._queues.setdefault(proposal.key, deque()).append(proposal)
        self._start_next(now_ns, proposal.key)

    def decide(self, now_ns: int, proposal: Proposal) -> None:
        """Propose a value for an internal key. Does nothing while another local proposal for it is under way."""
        key = proposal.key
        if not self.is_deciding(key):
            self._prepare(
                now_ns, Campaign(key, self._state.ledger.known(key) + 1, proposal, now_ns + proposal.timeout_ns)
            )

    def recover(self, now_ns: int, key: str) -> None:
        """Complete whatever may have been chosen in the key's open instance, unless a campaign runs for it."""
        campaign = self._campaigns.get(key)
        can_begin = self._state.ledger.has_room(key, 0) and not self._state.is_frozen(key)
        if (campaign is None or campaign.parked) and can_begin:
            give_up_ns = now_ns + self._state.recovery_ns
            self._prepare(now_ns, Campaign(key, self._state.ledger.known(key) + 1, None, give_up_ns))

    def on_ready(self, now_ns: int) -> None:
        """Restart all ballots, because this node has become active in a configuration."""
        self.series.end()
        for key in sorted(self._parked):
            del self._campaigns[key]
        self._parked.clear()
        self._fast_path.clear()  # round 0 is below the rounds of earlier configurations
        for key in sorted(self._campaigns):
            if self._state.is_frozen(key):
                self._campaigns[key].stop()
                self._state.timers.cancel(("campaign", key))
            else:
                self._prepare(now_ns, self._campaigns[key])
        for key in sorted(self._queues):
            self._start_next(now_ns, key)
        self.recover_in_doubt(now_ns)

    def recover_in_doubt(self, now_ns: int) -> None:
        """Recover the keys that are marked as in doubt. This node must be active."""
        while self._in_doubt and not self._state.is_paused:
            self.recover(now_ns, self._in_doubt.pop())

    def close(self, now_ns: int) -> None:
        """Stop. Pending proposals whose condition still holds go to the next engine."""
        state = self._state
        for proposal in list(self.open.values()):
            if index := overtaken_at(proposal, state.ledger.newest(proposal.key), state.ledger.horizon):
                del self.open[proposal.id]
                state.end(now_ns, proposal, "rejected", {}, index)
            state.timers.cancel(("proposal", proposal.id))
        state.tracker.keep(self.open.values(), state.voter_set.needed, len(state.voter_set.ids))

    def on_rebased(self, now_ns: int, *, knows_all: bool) -> None:
        """Restart the campaigns for instances that a compaction skipped.

        Unless this node `knows_all` earlier decisions, a proposal may have been decided and compacted; it then times
        out.
        """
        ledger = self._state.ledger
        for key, campaign in sorted(self._campaigns.items()):
            if campaign.instance > ledger.known(key):
                continue
            self._remove(campaign)
            own = campaign.proposal
            if own is None or own.id not in self.open:
                continue
            if knows_all or own.id not in campaign.proposed or own.above >= ledger.horizon.floor:
                self._queues.setdefault(key, deque()).appendleft(own)
            else:
                del self.open[own.id]
                self._state.end(now_ns, own, "timeout", {})
        self._fast_path = {key: at for key, at in self._fast_path.items() if at > ledger.known(key)}

    def reset(self) -> None:
        """Drop all campaigns and requeue their proposals, because this node joined another cluster."""
        self.series.end()
        for key, campaign in sorted(self._campaigns.items()):
            self._state.timers.cancel(("campaign", key))
            if campaign.proposal is not None and campaign.proposal.id in self.open:
                self._queues.setdefault(key, deque()).appendleft(campaign.proposal)
        self._campaigns.clear()
        self._parked.clear()
        self._in_doubt.clear()
        self._fast_path.clear()

    def on_promise(self, now_ns: int, sender: NodeId, message: Promise) -> None:
        """Phase 2a: on a quorum of promises, send `Accept` for a possibly chosen value, else for its own."""
        campaign = self._current(sender, message)
        if campaign is None or campaign.phase != "prepare" or campaign.parked:
            return
        state, accepted = self._state, message.accepted
        if sender != state.me and not is_plausible_vote(campaign.key, accepted, state.number_max):
            self._state.drop("malformed")
            return
        campaign.promises[sender] = accepted
        voter_set = self._state.voter_set
        if not voter_set.is_quorum(campaign.promises.keys(), campaign.key):
            return
        state.on_phase_done(now_ns - campaign.phase_began_ns)
        is_config = campaign.key == VOTERS_KEY  # its refusal is not final: see `acceptor`
        final_refusals = {} if is_config else campaign.refusals
        value = possibly_chosen(campaign.promises, final_refusals, voter_set.ids, voter_set.needed, voter_set.epoch)
        refusers = campaign.refusals.get(value.id, set()) if is_config and value is not None else set()
        if refusers - campaign.promises.keys() - voter_set.forgot:
            return  # only a promise shows that a refuser has not accepted the configuration since
        if is_config and value is None and not campaign.refusers and self._needs_silent_voter(campaign):
            return
        value = value or (noop(campaign.key, state.me) if campaign.refusers else campaign.proposal)
        if value is None:
            self._remove(campaign)
            self._found_empty(now_ns, campaign.key)
            return
        campaign.begin_accept(value)
        self._begin_phase(now_ns, campaign)

    def _needs_silent_voter(self, campaign: Campaign) -> bool:
        """True if the voters that a campaign proposes have no quorum without one that has not promised.

        That voter may be down, and not yet declared failed. New voters have just reported that they have caught up.
        """
        voter_set, config = self._state.voter_set, voter_config_of(campaign.proposal) if campaign.proposal else None
        if config is None or (ids := set(config.ids)) == voter_set.ids:
            return False
        silent = voter_set.ids - campaign.promises.keys() - voter_set.forgot
        return len(ids - silent) < voter_set.needed_of(len(ids))

    def on_vote(self, now_ns: int, sender: NodeId, message: Vote) -> None:
        """Count a phase 2b response. A quorum chooses the value; enough refusals block it."""
        campaign = self._current(sender, message)
        if campaign is None or campaign.phase != "accept" or campaign.value is None:
            return
        if sender in campaign.yes or sender in campaign.no:
            self._state.drop("double_vote")
            return
        value, voter_set = campaign.value, self._state.voter_set
        self._state.tracker.vote(value.id, sender, message.yes)
        if message.yes:
            campaign.yes.add(sender)
            if voter_set.is_quorum(campaign.yes, campaign.key):
                if self._state.is_auto_voting:
                    self._state.on_phase_done(now_ns - campaign.phase_began_ns)
                self._on_chosen(now_ns, campaign, value)
            return
        campaign.no.add(sender)
        refusals = campaign.refusals.setdefault(value.id, set())
        refusals.add(sender)
        is_older = value.id in campaign.proposed_in_older_epoch
        if is_out_of_reach(len(refusals & voter_set.ids), len(voter_set.ids), voter_set.needed, is_older=is_older):
            self._on_refused(now_ns, campaign, value)

    def on_nack(self, now_ns: int, sender: NodeId, message: Nack) -> None:
        """Note a higher ballot. Once no quorum is left for this one, back off and retry higher."""
        state = self._state
        campaign = self._current(sender, message)
        if campaign is None:
            return
        slot = state.ledger.slot(campaign.key)
        if not campaign.ballot < message.promised or message.promised.round > state.number_max:
            state.drop("malformed")
            return
        slot.round = max(slot.round, message.promised.round)
        campaign.nacked.add(sender)
        if len(campaign.nacked) > state.voter_set.spare and campaign.phase != "idle":
            self._back_off(now_ns, campaign)

    def on_timer(self, now_ns: int, key: str) -> None:
        """Resend to the acceptors that have not responded, or start a new ballot if this one was preempted."""
        campaign = self._campaigns[key]
        assert not campaign.parked
        if (campaign.proposal is None or is_internal(key)) and now_ns >= campaign.give_up_ns:
            self._remove(campaign)
        elif campaign.asked and not campaign.nacked:
            self.series.end()
            self._broadcast(now_ns, campaign)
        elif campaign.phase != "idle" and not campaign.nacked and self._is_large(campaign):
            self._ping_late(now_ns, campaign)
        elif campaign.phase == "idle" or campaign.nacked or not campaign.ballot.round:
            self._prepare(now_ns, campaign)
        else:
            campaign.attempts += 1
            self._broadcast(now_ns, campaign)

    def _is_large(self, campaign: Campaign) -> bool:
        """True if the phase's request or response may take more than one packet, and an acceptor is late."""
        state, slot = self._state, self._state.ledger.slots.get(campaign.key)
        size = len(campaign.value.value) if campaign.value else slot.value_bytes() if slot else 0
        late = {*state.voter_set.others} - campaign.responders()
        return size > DATAGRAM_BYTES_MAX and bool(late)

    def _ping_late(self, now_ns: int, campaign: Campaign) -> None:
        state = self._state
        campaign.attempts += 1
        for node in {*state.voter_set.others} - campaign.responders():
            campaign.pinged.setdefault(node, state.pings.number)
            state.pings.ping(node)
        state.timers.set(("campaign", campaign.key), now_ns + state.patience_ns(state.retry_ns, campaign.attempts))

    def on_pong(self, now_ns: int, sender: NodeId, number: int) -> None:
        """Repeat the large requests that an acceptor has not answered before a ping. It may have refused round 0."""
        for campaign in [each for each in self._campaigns.values() if each.pinged.get(sender, number + 1) <= number]:
            del campaign.pinged[sender]
            if campaign.ballot.round:
                self.resend(sender, campaign.key)
            elif campaign.phase == "accept" and not campaign.parked and sender not in campaign.responders():
                self._prepare(now_ns, campaign)

    def on_timeout(self, now_ns: int, proposal: str) -> None:
        """Report a proposal as timed out, with an unknown outcome. Late votes may still choose it."""
        tracked = self._state.tracker.get(proposal)
        ended = self.open.pop(proposal, None) or (tracked.proposal if tracked else None)
        if ended is None or (tracked is not None and tracked.status != "pending"):
            return
        self._state.end(now_ns, ended, "timeout", {})
        key = ended.key
        campaign = self._campaigns.get(key)
        if campaign is not None and campaign.proposal is not None and campaign.proposal.id == proposal:
            self._park(campaign)
        self._start_next(now_ns, key)

    def on_decided(self, now_ns: int, decision: Decision, known_before: int) -> None:
        """End the campaign for a decided instance. If its proposal lost, requeue it for the next one."""
        key = decision.proposal.key
        self._fast_path.pop(key, None)
        is_own = self.open.pop(decision.proposal.id, None) is not None
        if is_own and decision.epoch == self._state.voter_set.epoch and len(self._fast_path) < FAST_PATH_KEYS_MAX:
            self._fast_path[key] = decision.instance + 1
        campaign = self._campaigns.get(key)
        if campaign is not None and campaign.instance <= decision.instance:
            self._remove(campaign)
            own, slot = campaign.proposal, self._state.ledger.slots[key]
            if is_own:
                slot.losses = 0
            if campaign.refusers:
                self._reject(now_ns, campaign)
            elif own is not None and own.id in self.open:
                slot.losses += 1
                if decision.instance == known_before + 1 or own.id not in campaign.proposed:
                    self._queues.setdefault(key, deque()).appendleft(own)
                else:  # it may have won one of the skipped instances, so it must not be retried
                    self.open.pop(own.id, None)
                    self._state.end(now_ns, own, "timeout", {})
        if key in self._queues:
            self._start_next(now_ns, key)

    def resend_all(self, to: NodeId) -> None:
        """Resend all outstanding requests to a voter that has become active."""
        for key in sorted(self._campaigns):
            self.resend(to, key)

    def resend(self, to: NodeId, key: str) -> None:
        """Resend the outstanding request for a key to a voter that is catching up."""
        campaign = self._campaigns.get(key)
        if campaign is None or campaign.parked or campaign.phase == "idle":
            return
        if to in self._state.voter_set.ids and to not in campaign.responders():
            self._state.out.send_to(to, self._request(campaign))

    # steps

    def _start_next(self, now_ns: int, key: str) -> None:
        """Start the key's next queued proposal, unless one is under way. It replaces a recovery."""
        voter_set, queue = self._state.voter_set, self._queues.get(key)
        if queue is None or not voter_set.ready or self._state.is_closing or self._state.is_frozen(key):
            return
        campaign = self._campaigns.get(key)
        if campaign is not None and campaign.proposal is not None and not campaign.parked:
            return
        known, newest = self._state.ledger.known(key), self._state.ledger.newest(key)
        while queue:
            proposal = queue.popleft()
            if proposal.id not in self.open:
                continue
            index = overtaken_at(proposal, newest, self._state.ledger.horizon)
            if not index:
                if newest > max(known, proposal.above):
                    proposal = structs.replace(proposal, above=newest)
                campaign = Campaign(key, known + 1, proposal, now_ns + proposal.timeout_ns)
                is_fast = self._fast_path.pop(key, 0) == known + 1 and key not in self._campaigns
                if is_fast:
                    self._accept_round_zero(now_ns, campaign, proposal)
                else:
                    self._prepare(now_ns, campaign)
                break
            self.open.pop(proposal.id, None)  # its compare-and-swap condition failed
            self._state.end(now_ns, proposal, "rejected", {}, index)
        if not queue:
            self._queues.pop(key, None)

    def _prepare(self, now_ns: int, campaign: Campaign) -> None:
        """Phase 1a. The round is above all rounds seen or used here, so no ballot carries two values."""
        state, key = self._state, campaign.key
        self._campaigns[key] = campaign
        self._parked.pop(key, None)
        slot = state.ledger.slot(key)
        first = 1 if key == VOTERS_KEY else first_round(state.voter_set.epoch)
        slot.round = max(slot.round + 1, slot.promised.round + 1, first + slot.losses)
        campaign.begin_prepare(Ballot(slot.round, state.me, state.ledger.boot), state.voter_set.epoch)
        self._begin_phase(now_ns, campaign)

    def _accept_round_zero(self, now_ns: int, campaign: Campaign, proposal: Proposal) -> None:
        """Phase 2a without phase 1, in round 0, which only this node owns and uses once."""
        state = self._state
        self._campaigns[campaign.key] = campaign
        campaign.begin_prepare(Ballot(0, state.me, state.ledger.boot), state.voter_set.epoch)
        campaign.begin_accept(proposal)
        hedge_ns = self.series.next_hedge_ns(now_ns)
        if not 0 < 4 * hedge_ns < proposal.timeout_ns:  # the other voters must have time, too
            self._begin_phase(now_ns, campaign)
            return
        campaign.phase_began_ns, campaign.asked = now_ns, self.series.preferred
        self._ask(campaign, campaign.asked, now_ns + hedge_ns)

    def _begin_phase(self, now_ns: int, campaign: Campaign) -> None:
        campaign.phase_began_ns, campaign.pinged = now_ns, {}
        self._broadcast(now_ns, campaign)

    def _broadcast(self, now_ns: int, campaign: Campaign) -> None:
        """Send the phase's request to the acceptors that have not responded, and arm the retry timer."""
        state = self._state
        delay_ns = state.patience_ns(state.retry_ns, campaign.attempts)
        skipped, campaign.asked = {*campaign.responders(), *campaign.asked}, ()
        self._ask(campaign, [node for node in state.voter_set.others if node not in skipped], now_ns + delay_ns)

    def _ask(self, campaign: Campaign, others: Iterable[NodeId], until_ns: int) -> None:
        """Send the phase's request to these acceptors, and once to this node's own."""
        state, request = self._state, self._request(campaign)
        state.timers.set(("campaign", campaign.key), until_ns)
        state.out.send(others, request)
        if state.is_voter and campaign.sent_to_self != (campaign.ballot, campaign.phase):
            campaign.sent_to_self = (campaign.ballot, campaign.phase)
            state.out.to_self(request)

    def _request(self, campaign: Campaign) -> Prepare | Accept:
        config_id = self._state.voter_set.config_id
        if campaign.phase == "accept":
            assert campaign.value is not None
            return Accept(config_id, campaign.key, campaign.instance, campaign.ballot, campaign.value)
        return Prepare(config_id, campaign.key, campaign.instance, campaign.ballot)

    def _on_chosen(self, now_ns: int, campaign: Campaign, value: Proposal) -> None:
        state = self._state
        if value.id == NOOP:
            self._remove(campaign)
            self._reject(now_ns, campaign)
            self._start_next(now_ns, campaign.key)
            return
        no = tuple(sorted(campaign.refusals.get(value.id, ())))
        decision = Decision(campaign.instance, value, state.voter_set.epoch, tuple(sorted(campaign.yes)), no)
        commit = Commit(state.voter_set.config_id.cluster, decision, campaign.instance - 1)
        self.series.on_chosen(now_ns, None if campaign.asked else campaign.yes)
        may_wait = value.id in self.open and len(value.value) <= BATCHED_BYTES_MAX
        if not (may_wait and self.series.hold(now_ns, commit)):
            voter_config = voter_config_of(value)
            added = voter_config.ids if voter_config else ()
            receivers = {*state.voter_set.others, *state.learners, value.proposer, *added}
            if is_sent_once(campaign.key, len(value.value)):
                asked = {*(campaign.asked or state.voter_set.others)} - campaign.nacked - campaign.no
                state.out.send(sorted(asked), Chosen.of(commit, campaign.ballot))
                receivers -= asked
            state.out.send(sorted(receivers), commit)
        self._learn(now_ns, decision)

    def _on_refused(self, now_ns: int, campaign: Campaign, value: Proposal) -> None:
        """Handle a value that can no longer be chosen in this instance.

        The next configuration may not know the refusals. So a local proposal is rejected only after a quorum has
        accepted the no-op. Another node's value is skipped by the next ballot.
        """
        own = campaign.proposal
        if own is None or value.id != own.id or campaign.refusers:
            self._back_off(now_ns, campaign)
        elif own.id in self.open:
            campaign.refusers = tuple(sorted(campaign.refusals[own.id]))
            self._prepare(now_ns, campaign)
        else:
            self._remove(campaign)
            self._start_next(now_ns, campaign.key)

    def _reject(self, now_ns: int, campaign: Campaign) -> None:
        """Report that a campaign's proposal can never be decided."""
        own, state = campaign.proposal, self._state
        if own is not None and self.open.pop(own.id, None) is not None:
            state.out.send(state.voter_set.others, Reject(own.id, campaign.refusers))
            state.end(now_ns, own, "rejected", dict.fromkeys(campaign.refusers, False))

    def _back_off(self, now_ns: int, campaign: Campaign) -> None:
        """Let others finish, then run a higher ballot."""
        if campaign.parked:
            return
        campaign.phase = "idle"
        delay_ns = self._state.patience_ns(self._state.retry_ns // _BACKOFF_SHARE, campaign.attempts)
        campaign.attempts += 1
        self._state.timers.set(("campaign", campaign.key), now_ns + delay_ns)

    def _park(self, campaign: Campaign) -> None:
        campaign.parked = True
        self._state.timers.cancel(("campaign", campaign.key))
        self._parked[campaign.key] = None
        if len(self._parked) > self._state.open_max:
            oldest, _ = self._parked.popitem(last=False)
            del self._campaigns[oldest]

    def _remove(self, campaign: Campaign) -> None:
        self._state.timers.cancel(("campaign", campaign.key))
        self._parked.pop(campaign.key, None)
        self._campaigns.pop(campaign.key, None)

    def _current(self, sender: NodeId, message: Promise | Vote | Nack) -> Campaign | None:
        """Return the campaign that a response belongs to; None if it is stale or not from a voter."""
        campaign = self._campaigns.get(message.key)
        if sender not in self._state.voter_set.ids:
            self._state.drop("not_a_voter")
        elif campaign is None or (message.instance, message.ballot) != (campaign.instance, campaign.ballot):
            self._state.drop("stale")
        else:
            return campaign
        return None
