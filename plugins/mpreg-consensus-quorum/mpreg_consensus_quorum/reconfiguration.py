"""Reconfiguration: a sequence of voter configurations, each decided by the one before.

Configuration 1 is the founder alone. The current voters decide the next one by Paxos, under `VOTERS_KEY`. It takes
effect in two steps (Lamport, Malkhi and Zhou 2009, "Vertical Paxos", section 4):

1. Seal: a node that knows the next configuration casts no more votes in the old one.
2. Activate: a new voter votes once it has the state of enough sealed voters to intersect every old quorum
   (`state_transfer`).

So nothing is chosen in a configuration after its successor has begun to vote, and every active voter holds all that was
chosen before.

The node supplies the desired voters (`desired_voters`). A new one catches up first (`learner`). Clusters that were
bootstrapped separately never merge: the younger is discarded with its decisions. One member's report of another
configuration or cluster is not enough (`config_reports`).

A voter that restarts without its state, or a part of it, says so and does not vote in the current configuration.
The next one is decided without it, and makes it a voter again.
"""

from collections.abc import Callable, Sequence

import msgspec
from msgspec import structs

from mpreg_consensus_quorum.acceptor import commits_after
from mpreg_consensus_quorum.bootstrap import Bootstrap
from mpreg_consensus_quorum.config_reports import ConfigReports
from mpreg_consensus_quorum.desired_voters import PROMOTION_DELAY_NS, DesiredVoters
from mpreg_consensus_quorum.fetcher import Fetcher
from mpreg_consensus_quorum.learner import Learner
from mpreg_consensus_quorum.messages import (
    NO_CLUSTER,
    NO_CONFIG_ID,
    VOTERS_KEY,
    ClusterId,
    ConfigId,
    Decision,
    Fetch,
    StateTransferPage,
    StateTransferRequest,
    VoterConfig,
    VoterStatus,
    voter_config_of,
)
from mpreg_consensus_quorum.proposer import Proposer
from mpreg_consensus_quorum.reader import Reader
from mpreg_consensus_quorum.records import ConfigRecord
from mpreg_consensus_quorum.state import PaxosState
from mpreg_consensus_quorum.state_transfer import StateTransfer
from mpreg_core import NS_PER_MS, NS_PER_S, ConsensusContext, EngineDiscarded, Member, NodeId, Proposal, Voters
from mpreg_core.toolbox import COMPACTION_KEY, are_founded_apart

CHANGE_DELAY_NS = 500 * NS_PER_MS
"""Approximate delay from a change of the desired voters to the reconfiguration."""

URGENT_CHANGE_DELAY_NS = 50 * NS_PER_MS
"""The delay while a pool forms, or while a member waits to be promoted, removed or reinstated."""

CHANGE_TIMEOUT_NS = 10 * NS_PER_S
FORMING_NS = 10 * NS_PER_S
"""A pool is forming until its voters are unchanged for this long. Meanwhile new members vote without delay."""

QUERIES_MAX = 32
"""Limit on the members queried at once: a pool of thousands needs only a few voters."""

BOOT_STEP_MAX = 1_000

LEAVE_QUERY_NS = 100 * NS_PER_MS
"""Interval at which a leaving voter asks whether the others are active."""

LINGER_NS = NS_PER_S
"""Time that a removed voter waits for all new voters to activate. Then one is enough: the others can copy from it."""


class Reconfiguration:
    """Proposes, learns and activates configurations on this node.

    `ready(now_ns)` is called on activation, and `learn(now_ns, decision)` for each configuration that it adopts.
    """

    def __init__(
        self,
        state: PaxosState,
        proposer: Proposer,
        reader: Reader,
        fetcher: Fetcher,
        context: ConsensusContext,
        *,
        ready: Callable[[int], None],
        learn: Callable[[int, Decision], None],
    ) -> None:
        self._state = state
        self._proposer = proposer
        self._reader = reader
        self._started_ns = context.now_ns
        self._ready = ready
        self._learn = learn
        self._desired = DesiredVoters(state, context.now_ns)
        self.reports = ConfigReports(state, self._desired)
        self.bootstrap = Bootstrap(state, self._desired, self.reports, is_first=context.follows is None)
        self._changed_ns: int | None = None
        self._awaited: set[NodeId] = set()
        self._has_handed_over = False
        self._transfer = StateTransfer(state, reader, fetcher)
        self.pages = self._transfer.pages
        self.learner = Learner(state, reader, fetcher)
        reader.on_listed = self.learner.on_listed
        self._invited: set[NodeId] = set()  # asked to catch up since the last timer
        self._pending_transfers: dict[NodeId, StateTransferRequest] = {}
        self._config_token = 0
        self._is_sealed = False
        self._changes = self._due_ns = 0
        self._is_changing = False
        state.reconcile, state.accepts_config = self.reconcile, self._accepts

    # inputs

    @property
    def may_leave(self) -> bool:
        """True if the others can go on without this node's vote."""
        me, ids = self._state.me, self._state.voter_set.ids
        if me in self._desired.ids:
            return not self._inactive()
        is_awaited = self._awaited and (not self._has_handed_over or ("linger", "") in self._state.timers)
        has_no_successor = ids <= {me} and not self._desired.present()
        return has_no_successor or not (me in ids or is_awaited)

    def _inactive(self) -> list[NodeId]:
        """Return the live voters that have not reported as active, if a quorum without this node waits for them."""
        voter_set = self._state.voter_set
        live = {*voter_set.others} - self._desired.gone
        inactive = live & self._awaited
        return sorted(inactive) if len(live - inactive) < voter_set.needed <= len(live) else []

    def on_leave(self, now_ns: int) -> None:
        """Have the other voters report anew that they are active: one may just have restarted without its state."""
        if self._state.is_voter:
            self._awaited = {*self._state.voter_set.others}
        self._state.timers.set(("leave", ""), now_ns + 1)

    def on_leave_timer(self, now_ns: int) -> None:
        """Query all voters while this node waits for one: it stops waiting if none responds."""
        if self._inactive():
            self._query_some(self._state.voter_set.others)
        self._state.timers.set(("leave", ""), now_ns + LEAVE_QUERY_NS)

    def begin(self) -> None:
        """Start a process run with the configuration from the journal, if there is one."""
        state, config = self._state, self._state.ledger.config
        last = next(iter(state.ledger.decisions_after(VOTERS_KEY, config.epoch - 1)), None)
        voter_config = voter_config_of(last.proposal) if last is not None else None
        if last is not None and voter_config is not None:  # the decision was written, but its `ConfigRecord` was not
            config = config.after(last.instance, voter_config, state.me)
        if config.cluster != NO_CLUSTER:
            state.voter_set.configure(config.cluster, config.epoch, config.ids)
            self._transfer.begin(config.before)
        self._persist_config(structs.replace(config, boot=state.boot))

    def on_members(self, now_ns: int, members: Sequence[Member]) -> None:
        """Track failed and departed members: they are not awaited, and lose their vote in time."""
        self.reports.on_members(members)
        if self._desired.on_members(now_ns, members):
            self.review(now_ns)

    def on_loss(self) -> None:
        """Begin a new process run, before which this node may have lost any vote. What it still has remains true.

        The journal may also have lost later runs, so the number grows by a random step.
        """
        state = self._state
        state.boot += state.rng.randint(1, BOOT_STEP_MAX)
        state.out.reset()
        config = structs.replace(state.ledger.config, boot=state.boot, since=state.boot, active=0, admitted=0)
        self._persist_config(config)

    def on_desired(self, now_ns: int, voters: Voters) -> None:
        """Set the desired voters."""
        is_forming = self._changed_ns is None or now_ns - self._changed_ns < FORMING_NS
        self._desired.change(now_ns, voters, now_ns if is_forming else now_ns + PROMOTION_DELAY_NS)
        if self._state.voter_set.config_id == NO_CONFIG_ID:
            self.bootstrap.begin(now_ns)
        else:
            self.review(now_ns)

    def on_durable(self, now_ns: int, token: int) -> None:
        """Seal the previous configuration once the `ConfigRecord` is durable, and serve waiting transfers."""
        if token != self._config_token:
            return
        self._is_sealed = True
        for requester, request in sorted(self._pending_transfers.items()):
            self.on_transfer_request(requester, request)
        self.try_activate(now_ns)

    def on_decided(self, now_ns: int, decision: Decision) -> None:
        """Switch to a newly decided configuration."""
        state, config, voter_config = self._state, self._state.ledger.config, voter_config_of(decision.proposal)
        epoch = decision.instance + 1
        if voter_config is None or epoch <= config.epoch:
            state.drop("malformed")
            return
        is_first = self.reports.is_new and state.me != config.cluster.founder
        if state.is_voter:
            self._awaited, self._has_handed_over = set(voter_config.ids), False
            state.timers.set(("linger", ""), now_ns + LINGER_NS)
        if voter_config.generation == config.generation:  # a compaction does not make the pool a forming one
            self._changed_ns = now_ns
        waiting = sorted(self.reports.unaware)
        self.reports.configs.clear()
        self.reports.unaware.clear()
        state.voter_set.configure(config.cluster, epoch, voter_config.ids)
        self._transfer.begin(voter_config.before)
        self._persist_config(config.after(decision.instance, voter_config, state.me))
        if is_first and self.bootstrap.is_witness:  # they need a second report, and would query again much later
            state.out.send(waiting, VoterStatus(state.voter_set.config_id, state.boot))

    # messages

    def reconcile(self, sender: NodeId, config_id: ConfigId) -> None:
        """Handle a sender with another configuration: the side that lags catches up."""
        state, ours = self._state, self._state.voter_set.config_id
        is_plausible = config_id.cluster != NO_CLUSTER and 0 <= config_id.epoch <= state.number_max
        if config_id == ours or sender == state.me or not is_plausible:
            return
        if config_id.cluster != ours.cluster:
            if not self._choose_cluster() and ours.cluster < config_id.cluster and ours != NO_CONFIG_ID:
                self._send_status(sender)
        elif config_id.epoch > ours.epoch:
            if not self.reports.has_reported(sender, config_id.epoch):  # otherwise its report awaits confirmation
                state.out.send_to(sender, Fetch(ours.cluster, ((VOTERS_KEY, state.ledger.known(VOTERS_KEY)),)))
        else:
            for commit in commits_after(state, VOTERS_KEY, 0):  # the last configuration supersedes all earlier ones
                state.out.send_to(sender, commit)

    def on_config_commit(self, now_ns: int, sender: NodeId, decision: Decision) -> None:
        """Record a member's report of the next configuration, and seek confirmation if needed."""
        state, reports = self._state, self.reports
        reports.record_config(sender, decision)
        if self._choose_config(now_ns) or ("bootstrap", "") in state.timers:  # others were asked a moment ago
            return
        present = self._desired.present()
        voters = [node for node in state.voter_set.others if node in present]
        others = self.bootstrap.to_query(now_ns) if reports.is_new else voters
        self._query_some([node for node in others if node not in reports.configs and node != state.me])
        self.bootstrap.begin(now_ns)

    def on_voter_status(self, now_ns: int, sender: NodeId, message: VoterStatus) -> bool:
        """Handle a member's status. True if it is new, restarted, is leaving or lost its state."""
        state, ours = self._state, self._state.voter_set.config_id
        is_new = self._desired.on_status(now_ns, sender, message)
        if ours == NO_CONFIG_ID:
            self.bootstrap.on_status(now_ns, sender, message)
        if message.promotes:
            self.learner.on_request(now_ns, sender)
        if message.asks or (message.config_id == NO_CONFIG_ID and ours != NO_CONFIG_ID):
            self._send_status(sender, votes=message.config_id == ours and state.voter_set.ready and state.is_voter)
        if message.votes and message.config_id == ours:
            self._awaited.discard(sender)
            self._has_handed_over = True
        self.reconcile(sender, message.config_id)
        if self.reports.is_new:  # the others may all have answered now
            self._choose_cluster()
        self._choose_config(now_ns)
        if message.forgot and message.config_id == ours and sender in state.voter_set.ids:
            state.voter_set.forgot.add(sender)
            is_new = True
        if is_new:
            self._invited.discard(sender)
            self.review(now_ns, is_promotion=self._desired.has_caught_up(now_ns, sender))
        return is_new

    def report_if_caught_up(self) -> None:
        """Tell the voters that await it if this member has caught up."""
        for voter in self.learner.advance():
            self._send_status(voter, caught_up=True)

    def on_transfer_request(self, sender: NodeId, message: StateTransferRequest) -> None:
        """Serve a state transfer, or hold the request until the old epoch is sealed here."""
        if message.config_id.cluster != self._state.ledger.config.cluster:
            self._pending_transfers.pop(sender, None)
            self.reconcile(sender, message.config_id)
        elif self._is_sealed and self._transfer.serve(sender, message):
            self._pending_transfers.pop(sender, None)
        else:
            self._pending_transfers[sender] = message
            self.reconcile(sender, message.config_id)

    def on_transfer_page(self, now_ns: int, sender: NodeId, message: StateTransferPage) -> None:
        """Merge a page of the state transfer, and activate if it is complete."""
        if self._transfer.on_transfer_page(sender, message):
            self.try_activate(now_ns)

    # timers

    def on_bootstrap_timer(self, now_ns: int) -> None:
        """Query the members for a configuration, and bootstrap if none has one."""
        state = self._state
        if not self.bootstrap.is_due(now_ns):
            if self.reports.is_late and not self._choose_cluster():
                self._choose_config(now_ns)
            return
        if not self._is_sealed:
            self.bootstrap.begin(now_ns)
            return
        state.timers.cancel(("bootstrap", ""))
        self._vote_alone(now_ns, ClusterId(state.boot + (now_ns - self._started_ns) // NS_PER_MS, state.me), 1)

    def recover(self, now_ns: int) -> None:
        """Become the only voter of a cluster whose id outranks the old one, so that all members join it."""
        state, ours = self._state, self._state.voter_set.config_id
        if ours != NO_CONFIG_ID:
            self.reports.pin_cluster(now_ns)
            self._vote_alone(now_ns, ClusterId(ours.cluster.founded_ms - 1, state.me), ours.epoch, (state.me,))

    def _vote_alone(self, now_ns: int, cluster: ClusterId, epoch: int, then: tuple[NodeId, ...] = ()) -> None:
        """Become the only voter of a cluster and decide the next configuration, before any key."""
        state = self._state
        state.voter_set.configure(cluster, epoch, (state.me,))
        self._changed_ns = now_ns
        config = ConfigRecord(state.boot, cluster, epoch, (state.me,), (), epoch, (state.boot,), state.boot)
        self._persist_config(structs.replace(config, generation=state.ledger.generation))
        target = self._desired.voter_config(then) if then else self._desired.target(now_ns)
        if target is not None:
            self._learn(now_ns, Decision(epoch, self._proposal(target), epoch, (state.me,), ()))
            state.out.send(self._desired.present(), VoterStatus(state.voter_set.config_id, state.boot))

    def on_competing_change(self, now_ns: int) -> None:
        """Postpone this node's change, because another member is proposing one."""
        if self._is_changing and ("change", "") in self._state.timers:
            self._state.timers.set(("change", ""), now_ns + self._state.backoff_ns(2 * CHANGE_DELAY_NS, 0))

    def on_change(self, now_ns: int) -> None:
        """Propose the next configuration if one is needed, and query unconfirmed new members."""
        state, voter_set, target = self._state, self._state.voter_set, self._desired.target(now_ns)
        if not voter_set.ready or not state.is_voter:
            return
        unconfirmed = self._desired.unconfirmed(now_ns)
        self._invited.clear()
        self._invite(unconfirmed)
        if target is not None:
            self._proposer.decide(now_ns, self._proposal(target))
        if target is not None or unconfirmed:
            self._changes += 1
            state.timers.set(("change", ""), now_ns + state.backoff_ns(CHANGE_DELAY_NS, self._changes))
        else:
            self.review(now_ns)

    def _proposal(self, target: VoterConfig) -> Proposal:
        state, tries = self._state, self._state.ledger.slot(VOTERS_KEY).round  # a refused id cannot be reused
        name = f"voters-{state.me}-{state.boot:x}-{tries}"
        return Proposal(name, VOTERS_KEY, msgspec.msgpack.encode(target), state.me, 0, CHANGE_TIMEOUT_NS)

    def on_activation_timer(self, now_ns: int) -> None:
        """Retry the state transfer, or announce that this voter lost its state."""
        state = self._state
        if state.voter_set.ready or not self._is_sealed or not state.is_voter:
            return
        state.timers.set(("activate", ""), now_ns + state.backoff_ns(state.retry_ns, 0))
        if state.ledger.config.is_forgetful(state.me):
            for node in state.voter_set.others:
                self._send_status(node, forgot=True)
            return
        self._transfer.request_pages()

    def on_forget_timer(self, now_ns: int) -> None:
        """Forget the members that left soon after this node's start."""
        self._desired.forget(now_ns)

    def on_sync(self) -> None:
        """Query one random non-voter, because all voters known here may be gone."""
        state = self._state
        others = [node for node in self._desired.ids if node not in state.voter_set.ids and node != state.me]
        if others:
            self._send_status(state.rng.choice(others), asks=True)

    # steps

    def try_activate(self, now_ns: int) -> None:
        """Become active in the configuration, as a voter or non-voter, if that is safe."""
        state, config = self._state, self._state.ledger.config
        if (
            state.voter_set.ready
            or not self._is_sealed
            or state.voter_set.config_id == NO_CONFIG_ID
            or state.is_replaying
        ):
            return
        if state.is_voter and config.active < config.epoch:
            has_missed = (
                state.ledger.known(COMPACTION_KEY) > state.ledger.generation
            )  # their votes have other instances
            if not config.is_forgetful(state.me) and not has_missed and self._transfer.is_complete():
                self._transfer.adopt_accepted()
                self._transfer.adopt_promises()
                self._persist_config(structs.replace(config, active=config.epoch))
            elif ("activate", "") not in state.timers:
                self.on_activation_timer(now_ns)
            return
        state.timers.cancel(("activate", ""))
        state.voter_set.ready = True
        if state.is_voter:  # removed voters wait for this before they leave
            state.out.send(
                sorted({*config.before} - {*config.ids}), VoterStatus(state.voter_set.config_id, state.boot, votes=True)
            )
        self._invited.clear()
        self.learner.on_ready()
        self._ready(now_ns)
        self.review(now_ns)

    def _join(self, cluster: ClusterId) -> None:
        """Discard the local state and join another cluster."""
        state = self._state
        if state.voter_set.config_id != NO_CONFIG_ID:
            state.drop("cluster_given_up")
            if are_founded_apart(state.voter_set.config_id.cluster.founded_ms, cluster.founded_ms):
                state.out.emit(EngineDiscarded())
        state.timers.cancel(("bootstrap", ""))
        config = ConfigRecord(state.boot, cluster, 1, (cluster.founder,), boots=(0,), since=state.boot)
        state.ledger.reset(config)
        state.out.reset()
        self._proposer.reset()
        self._reader.reset()
        state.voter_set.configure(cluster, 1, config.ids)
        self._transfer.begin(())
        self._pending_transfers.clear()
        self.reports.forget(cluster)
        self._persist_config(config)

    def _persist_config(self, config: ConfigRecord) -> None:
        """Write the configuration. This node is inactive until the record is durable."""
        state = self._state
        state.voter_set.ready = False
        self._is_sealed = False
        state.ledger.apply(config)
        self._config_token = state.out.persist(config)

    def review(self, now_ns: int, *, is_promotion: bool = False) -> None:
        """Schedule a reconfiguration if one is needed. Voters take turns in the order of their ids."""
        state, voter_set = self._state, self._state.voter_set
        if not voter_set.ready or not state.is_voter:
            return
        unconfirmed = self._desired.unconfirmed(now_ns)
        self._invite(unconfirmed)
        target, self._changes = self._desired.target(now_ns), 0
        cannot_wait = bool(voter_set.forgot) or state.is_closing or is_promotion  # a learner falls behind again
        is_urgent = target is not None and (cannot_wait or not voter_set.ids <= set(target.ids))
        if target is None and not unconfirmed:
            next_ns = self._desired.next_ns(now_ns)
            if next_ns is not None:
                state.timers.set(("change", ""), next_ns)
        elif is_urgent or ("change", "") not in state.timers or not self._is_changing:
            is_forming = self._changed_ns is not None and now_ns - self._changed_ns < FORMING_NS
            base_ns = 0 if state.is_closing else URGENT_CHANGE_DELAY_NS if is_urgent or is_forming else CHANGE_DELAY_NS
            rank = sum(node < state.me for node in voter_set.ids - self._desired.gone)
            due_ns = now_ns + state.backoff_ns(base_ns, 0) + rank * URGENT_CHANGE_DELAY_NS
            if (
                voter_set.forgot or is_promotion
            ) and now_ns < self._due_ns:  # repeated reports must not postpone the change
                due_ns = min(due_ns, self._due_ns)
            self._due_ns = due_ns
            state.timers.set(("change", ""), due_ns)
        self._is_changing = target is not None or bool(unconfirmed)

    def _accepts(self, now_ns: int, voter_config: VoterConfig, sender: NodeId) -> bool:
        """True if this node votes for a configuration. Queries the members about which it disagrees."""
        self._query_some([node for node in self._desired.disputed(now_ns, voter_config) if node != sender])
        if self._desired.loses_quorum(voter_config.ids, sender):  # it has missed a failure
            return False
        return self._desired.accepts_config(now_ns, voter_config, sender)

    def _choose_cluster(self) -> bool:
        """Join another cluster if enough members report it, and ask them for its configuration."""
        cluster = None if self._state.is_replaying else self.reports.cluster()  # the node needs its decisions first
        if cluster is not None:
            reporters = [node for node, each in self.reports.clusters.items() if each == cluster]
            self._join(cluster)
            self._query_some(reporters)
        return cluster is not None

    def _choose_config(self, now_ns: int) -> bool:
        """Adopt the next configuration if enough members report it."""
        decision = self.reports.next_config(now_ns)
        if decision is not None:
            self._learn(now_ns, decision)
        return decision is not None

    def _invite(self, unconfirmed: Sequence[NodeId]) -> None:
        for node in self._some([node for node in unconfirmed if node not in self._invited]):
            self._invited.add(node)
            self._send_status(node, asks=True, promotes=True)

    def _query_some(self, members: Sequence[NodeId]) -> None:
        for node in self._some(members):
            self._send_status(node, asks=True)

    def _some(self, members: Sequence[NodeId]) -> Sequence[NodeId]:
        return self._state.rng.sample(members, QUERIES_MAX) if len(members) > QUERIES_MAX else members

    def _send_status(self, to: NodeId, **flags: bool) -> None:
        state = self._state
        leaves = state.me not in self._desired.ids
        status = VoterStatus(state.voter_set.config_id, state.boot, leaves=leaves, **flags)
        if to == state.me:
            state.out.to_self(status)
        else:
            self.bootstrap.send_status((to,), status)
