"""Leader election (section 5.2) with pre-vote (thesis, 9.6), so that a partitioned node cannot disrupt the cluster."""

from collections.abc import Callable, Sequence

from mpreg_consensus_raft.majority import is_elected, members
from mpreg_consensus_raft.messages import RequestVote, RequestVoteResponse
from mpreg_consensus_raft.state import LONG_AGO_NS, RaftState
from mpreg_core import NS_PER_MS, NodeId

STAGGER_NS = 50 * NS_PER_MS
"""Delay between the campaigns of successive voters after a reported leader failure, to avoid split votes."""


class Election:
    """The pre-candidate and candidate roles, and the voter's side of RequestVote."""

    def __init__(self, state: RaftState, elected: Callable[[int], None], deposed: Callable[[], None]) -> None:
        self._state = state
        self._elected = elected
        self._deposed = deposed
        self._granted: set[NodeId] = set()
        """Voters that granted the current pre-vote."""
        self._votes: set[NodeId] = set()
        """Voters that granted their vote in this node's last campaign."""
        self._campaign_term = 0
        """The term of that campaign, until this node becomes a follower. Its votes count during a pre-vote, too."""
        self._self_vote_token = 0
        """The journal record that holds the candidate's vote for itself."""
        self._voted_ns = LONG_AGO_NS
        """Time of this node's last vote, for itself or another candidate."""
        self._forgetful: set[NodeId] = set()
        """Voters last known to have lost their state."""
        self._abstained: set[NodeId] = set()
        """Voters that reported lost state in the current pre-vote or vote."""

    def forgetful(self) -> Sequence[NodeId]:
        """Return the voters that have lost their state. With a leader, others catch up and are not listed."""
        others = self._forgetful if not self._state.leader else ()
        return sorted({*others, *((self._state.me,) if self._state.is_amnesiac else ())})

    # candidate

    def on_election_timeout(self, now_ns: int) -> None:
        """Start a pre-vote if this node may campaign. If it lost its state, announce that: no voter may be asking."""
        state = self._state
        state.reset_election_timer(now_ns)
        if self._awaits_votes(now_ns):
            return
        if state.role != "leader" and state.is_voter and state.cluster is not None:
            self._pre_campaign(now_ns)
        elif state.is_amnesiac and state.cluster is not None and state.config is not None:
            state.set_leader("")
            for node in members(state.config) if state.me in members(state.config) else ():
                if node != state.me:
                    state.send_after_persist(node, RequestVoteResponse(state.cluster, 0, False, True, forgot=True))

    def _awaits_votes(self, now_ns: int) -> bool:
        """True if the votes of this term may still be on their way to the disks."""
        state = self._state
        return state.leader_contact_ns < self._voted_ns and now_ns - self._voted_ns < state.disk_grace_ns(now_ns)

    def on_leader_failed(self, now_ns: int) -> None:
        """Shorten the election timeout, because the leader is reported as failed or has left."""
        state = self._state
        state.leader_contact_ns = self._voted_ns = LONG_AGO_NS
        state.set_leader("")
        config = state.config
        voters = [node for node in members(config) if node not in state.gone] if config is not None else []
        rank = voters.index(state.me) if state.me in voters else len(voters)
        state.set_timer("election", now_ns + 1 + rank * STAGGER_NS)

    def campaign(self, now_ns: int, *, forced: bool = False) -> None:
        """Become a candidate: start a new term, vote for this node, and send RequestVote."""
        state = self._state
        config = state.config
        assert config is not None
        assert state.cluster is not None
        state.set_term(state.term + 1, state.me)
        state.role = "candidate"
        state.set_leader("")
        state.reset_election_timer(now_ns)
        self._votes, self._abstained, self._campaign_term = set(), set(), state.term
        self._self_vote_token, self._voted_ns = state.last_token, now_ns
        request = RequestVote(state.cluster, state.term, state.log.last_index, state.log.last_term, forced=forced)
        for node in members(config):
            if node != state.me:
                state.send_after_persist(node, request)

    def on_durable(self, now_ns: int) -> None:
        """A candidate's vote for itself counts when it is durable."""
        state = self._state
        if self._is_campaigning and state.is_durable(self._self_vote_token):
            self._votes.add(state.me)
            self._tally_votes(now_ns)

    @property
    def _is_campaigning(self) -> bool:
        return self._state.role in ("candidate", "trying") and self._campaign_term == self._state.term > 0

    def on_request_vote_response(self, now_ns: int, sender: NodeId, response: RequestVoteResponse) -> None:
        """Count a vote or pre-vote, or become a follower on a higher term."""
        state = self._state
        (self._forgetful.add if response.forgot else self._forgetful.discard)(sender)
        if response.forgot:
            if response.trial == (state.role == "trying"):
                self._abstained.add(sender)
                self._tally_votes(now_ns)
        elif not response.granted:
            if response.term > state.term:
                self.become_follower(now_ns, response.term)
        elif response.trial:
            if state.role == "trying" and response.term == state.term + 1:
                self._granted.add(sender)
                self._tally_votes(now_ns)
        elif self._is_campaigning and response.term == state.term:
            self._votes.add(sender)
            self._tally_votes(now_ns)

    def _pre_campaign(self, now_ns: int) -> None:
        """Become a pre-candidate and request pre-votes for the next term. No persistent state changes."""
        state = self._state
        config = state.config
        assert config is not None
        assert state.cluster is not None
        state.role = "trying"
        state.set_leader("")
        self._granted, self._abstained = {state.me}, set()
        forgetful = tuple(sorted(self._forgetful))
        request = RequestVote(
            state.cluster, state.term + 1, state.log.last_index, state.log.last_term, trial=True, forgetful=forgetful
        )
        for node in members(config):
            if node != state.me:
                state.send_after_persist(node, request)
        self._tally_votes(now_ns)

    def _tally_votes(self, now_ns: int) -> None:
        """Campaign after winning the pre-vote; become the leader after winning the vote."""
        state = self._state
        config = state.config
        if config is None:
            return
        # those who abstain from a pre-vote have not adopted the term
        abstained = self._abstained if state.role == "candidate" else set()
        if self._is_campaigning and state.me in self._votes and is_elected(config, self._votes, abstained):
            self._elected(now_ns)
        elif state.role == "trying" and is_elected(config, self._granted, self._abstained):
            self.campaign(now_ns)

    # voter

    def on_request_vote(self, now_ns: int, sender: NodeId, request: RequestVote) -> None:
        """RequestVote, receiver (figure 2). A node with a live leader ignores it and its term (thesis, 4.2.3)."""
        state = self._state
        assert state.cluster is not None
        if self._has_live_leader(now_ns) and not request.forced:
            state.drop("has_a_leader")
            return
        if request.trial and self._awaits_votes(now_ns):  # the sender's disk may be faster, so it does not wait itself
            state.drop("has_voted")
            return
        if request.term < state.term or (request.trial and request.term == state.term):
            state.send_after_persist(sender, RequestVoteResponse(state.cluster, state.term, False, request.trial))
            return
        if state.is_amnesiac:
            state.drop("without_memory")
            if not request.trial:  # adopt the term, so that an older leader cannot count on this node
                state.set_term(request.term)
            self._forgetful = {*request.forgetful} - {state.me}
            state.send_after_persist(sender, RequestVoteResponse(state.cluster, 0, False, request.trial, forgot=True))
            return
        is_up_to_date = (request.last_term, request.last_index) >= (
            state.log.last_term,
            state.log.last_index,
        )  # section 5.4.1
        if request.trial:
            state.send_after_persist(
                sender,
                RequestVoteResponse(state.cluster, request.term if is_up_to_date else state.term, is_up_to_date, True),
            )
            return
        if request.term > state.term:
            self.become_follower(now_ns, request.term)
        granted = is_up_to_date and state.vote in ("", sender)
        if granted and not state.vote:
            state.set_term(state.term, sender)
            self._voted_ns = now_ns
            state.reset_election_timer(now_ns)
        state.send_after_persist(sender, RequestVoteResponse(state.cluster, state.term, granted, False))

    def _has_live_leader(self, now_ns: int) -> bool:
        state = self._state
        return state.role == "leader" or now_ns - state.leader_contact_ns < state.election_ns

    def become_follower(self, now_ns: int, term: int, leader: NodeId = "") -> None:
        """Step down, in this term or a newer one."""
        state = self._state
        if term > state.term:
            state.set_term(term)
        if state.role == "leader":
            self._deposed()
        state.role, self._campaign_term = "follower", 0
        state.timers.pop("heartbeat", None)
        state.set_leader(leader)
        state.reset_election_timer(now_ns)
