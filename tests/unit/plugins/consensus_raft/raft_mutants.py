"""Planted bugs: each breaks one rule of the protocol, and the harness has to find it."""

from collections.abc import Callable
from typing import Any

from mpreg_consensus_raft import election, leader
from mpreg_consensus_raft.election import Election
from mpreg_consensus_raft.follower import Follower
from mpreg_consensus_raft.leader import Leader
from mpreg_consensus_raft.log import Log
from mpreg_consensus_raft.messages import Config, Entry, RequestVoteResponse
from mpreg_consensus_raft.state import RaftState
from mpreg_consensus_raft.state_machine import StateMachine

Patch = Callable[[Any], None]


def votes_are_not_remembered(patch: Any) -> None:
    rebuild = RaftState.rebuild

    def forgetful(self: RaftState, records: Any) -> None:
        rebuild(self, records)
        self.vote = ""

    patch.setattr(RaftState, "rebuild", forgetful)


def terms_are_not_remembered(patch: Any) -> None:
    rebuild = RaftState.rebuild

    def forgetful(self: RaftState, records: Any) -> None:
        rebuild(self, records)
        self.term = self.log.last_term
        self.vote = ""

    patch.setattr(RaftState, "rebuild", forgetful)


def a_vote_is_given_twice(patch: Any) -> None:
    ask = Election.on_request_vote

    def generous(self: Election, now_ns: int, sender: str, question: Any) -> None:
        if not question.trial and question.term == self._state.term:
            self._state.vote = ""
        ask(self, now_ns, sender, question)

    patch.setattr(Election, "on_request_vote", generous)


def logs_are_not_compared_in_elections(patch: Any) -> None:
    def trusting(self: Election, now_ns: int, sender: str, ask: Any) -> None:
        state = self._state
        assert state.cluster is not None
        if ask.term < state.term:
            return
        if not ask.trial and ask.term > state.term:
            self.become_follower(now_ns, ask.term)
        granted = ask.trial or state.vote in ("", sender)
        if granted and not ask.trial:
            state.set_term(state.term, sender)
        state.send_after_persist(sender, RequestVoteResponse(state.cluster, ask.term, granted, ask.trial))

    patch.setattr(Election, "on_request_vote", trusting)


def answers_do_not_wait_for_the_disk(patch: Any) -> None:
    patch.setattr(RaftState, "send_after_persist", RaftState.send)


def a_leader_counts_what_its_disk_has_not(patch: Any) -> None:
    maybe_commit = Leader.maybe_commit

    def hasty(self: Leader, now_ns: int) -> None:
        self._state.durable_index = self._state.log.last_index
        maybe_commit(self, now_ns)

    patch.setattr(Leader, "maybe_commit", hasty)


def a_follower_truncates_without_comparing_terms(patch: Any) -> None:
    def eager(self: Follower, append: Any) -> bool:
        state, log = self._state, self._state.log
        if append.entries:
            if append.prev_index < log.last_index and append.prev_index + 1 > log.base:
                state.truncate(append.prev_index + 1)
            state.append(append.entries)
        return True

    patch.setattr(Follower, "_append_new_entries", eager)


def a_follower_does_not_check_the_entry_before(patch: Any) -> None:
    on_append_entries = Follower.on_append_entries

    def blind(self: Follower, now_ns: int, sender: str, append: Any) -> None:
        term = self._state.log.term_at(append.prev_index)
        if term is not None:
            append = type(append)(
                append.cluster, append.term, append.prev_index, term, append.commit, append.round, append.entries
            )
        on_append_entries(self, now_ns, sender, append)

    patch.setattr(Follower, "on_append_entries", blind)


def a_follower_commits_what_it_has_not_matched(patch: Any) -> None:
    on_append_entries = Follower.on_append_entries

    def bold(self: Follower, now_ns: int, sender: str, append: Any) -> None:
        on_append_entries(self, now_ns, sender, append)
        state = self._state
        if append.term == state.term:
            self._commit_to(now_ns, min(append.commit, state.log.last_index))

    patch.setattr(Follower, "on_append_entries", bold)


def reads_are_not_confirmed(patch: Any) -> None:
    patch.setattr(
        Leader,
        "read",
        lambda self, now_ns, reader, nonce: self.respond_to_read(now_ns, reader, nonce, self._state.commit),
    )


def a_new_leader_reads_before_it_committed(patch: Any) -> None:
    term_at = Log.term_at
    begin_round = Leader._start_read_round

    def early(self: Leader, now_ns: int) -> None:
        state, log = self._state, self._state.log
        own = state.commit
        log.term_at = lambda index: state.term if index == own else term_at(log, index)  # type: ignore[method-assign]
        try:
            begin_round(self, now_ns)
        finally:
            del log.term_at

    patch.setattr(Leader, "_start_read_round", early)


def a_snapshot_drops_the_sessions(patch: Any) -> None:
    restore = StateMachine.restore

    def forgetful(self: StateMachine, state: Any) -> Any:
        found = restore(self, state)
        self.recent.clear()
        return found

    patch.setattr(StateMachine, "restore", forgetful)


def half_is_a_majority(patch: Any) -> None:
    def most(config: Config, yes: Any, forgetful: Any) -> bool:
        return all(sum(node in yes for node in half) * 2 >= len(half) - 1 for half in (config.ids, config.old) if half)

    patch.setattr(election, "is_elected", most)


def voters_change_in_one_step(patch: Any) -> None:
    def jump(self: Leader, now_ns: int) -> bool:
        state = self._state
        self._sync_progress(now_ns)
        if (
            state.config is not None
            and tuple(state.desired) != state.config.ids
            and state.log.config_index <= state.commit
        ):
            state.append((Entry(state.term, config=Config(state.desired)),))
            return True
        return False

    patch.setattr(Leader, "maybe_change_config", jump)


def a_retried_proposal_is_applied_again(patch: Any) -> None:
    apply = StateMachine.apply

    def again(self: StateMachine, proposal: Any) -> int:
        self.recent.pop(proposal.id, None)
        return apply(self, proposal)

    def always(self: Leader, now_ns: int, proposal: Any) -> None:
        self._state.append((Entry(self._state.term, proposal),))
        self._replicate(now_ns)
        self.maybe_commit(now_ns)

    patch.setattr(StateMachine, "apply", again)
    patch.setattr(Leader, "propose", always)


def a_lease_outlasts_the_promise(patch: Any) -> None:
    patch.setattr(leader, "LEASE_SHARE", 4.0)
    patch.setattr(
        leader, "is_quorum_active", lambda config, test: True
    )  # else the leader retires before it can do harm


MUTANTS: dict[str, Patch] = {
    made.__name__: made
    for made in (
        votes_are_not_remembered,
        terms_are_not_remembered,
        a_vote_is_given_twice,
        logs_are_not_compared_in_elections,
        answers_do_not_wait_for_the_disk,
        a_leader_counts_what_its_disk_has_not,
        a_follower_truncates_without_comparing_terms,
        a_follower_does_not_check_the_entry_before,
        a_follower_commits_what_it_has_not_matched,
        reads_are_not_confirmed,
        a_new_leader_reads_before_it_committed,
        a_snapshot_drops_the_sessions,
        half_is_a_majority,
        voters_change_in_one_step,
        a_retried_proposal_is_applied_again,
        a_lease_outlasts_the_promise,
    )
}
