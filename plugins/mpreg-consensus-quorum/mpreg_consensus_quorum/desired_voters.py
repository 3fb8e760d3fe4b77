"""The configuration that this node wants: the pool's own members that have not left. It accepts no other.

Dead voters are removed, as by Consul's autopilot, and voters are placed by failure domain. Neither happens if the
operators vote by hand.
"""

from collections.abc import Sequence

from mpreg_consensus_quorum.messages import NO_CLUSTER, NO_CONFIG_ID, VoterConfig, VoterStatus
from mpreg_consensus_quorum.state import PaxosState
from mpreg_core import NS_PER_S, Member, NodeId, Voters
from mpreg_core.toolbox import Placement

PROMOTION_DELAY_NS = 60 * NS_PER_S
"""Delay before a new member votes, in a formed pool with at least `SMALL_CONFIG` voters.

It keeps a wave of short-lived members from taking the quorum with them.
"""

SMALL_CONFIG = 3

DEAD_NS = 60 * NS_PER_S
"""Time after which a failed voter is removed, provided that `SMALL_CONFIG` voters remain, with the new ones."""

UNHEARD_NS = 5 * NS_PER_S
"""Time after a start from which a voter that has not shown up counts as away."""

CAUGHT_UP_NS = 5 * NS_PER_S
"""A member's report that it has caught up counts for so long. Then it is asked again."""


class DesiredVoters:
    """Computes the next configuration, and checks those that other members propose."""

    def __init__(self, state: PaxosState, started_ns: int) -> None:
        self._state = state
        self.ids: tuple[NodeId, ...] = ()
        """The members that the node wants as voters, sorted."""
        self.gone: set[NodeId] = set()
        """Members that failed or left."""
        self.boots: dict[NodeId, int] = {}
        """Member -> the process run in its last `VoterStatus`. Only such a member can be promoted."""
        self.leavers: set[NodeId] = set()
        """Members that announced that they give up their vote."""
        self._placement = Placement(state.voters_max, state.voter_set.needed_of)
        self._caught_up_ns: dict[NodeId, int] = {}  # member -> until when its report counts
        self._seen: set[NodeId] = set()
        self._gone_ns: dict[NodeId, int] = {}
        self._due_ns: dict[NodeId, int] = {}
        self._unseen_until_ns = started_ns + PROMOTION_DELAY_NS
        self._unheard_ns = started_ns + UNHEARD_NS

    def on_members(self, now_ns: int, members: Sequence[Member]) -> bool:
        """Track the status of members. True if a voter failed, or a member returned."""
        is_news = False
        for member in members:
            self._seen.add(member.id)
            if member.status in ("failed", "left"):
                is_news |= member.id not in self.gone and member.id in self._state.voter_set.ids
                self.gone.add(member.id)
                self._gone_ns.setdefault(member.id, now_ns)
            elif self._gone_ns.pop(member.id, None) is not None:
                is_news = True
                self.gone.discard(member.id)
                if member.id not in self._state.voter_set.ids:  # it must confirm again
                    self.boots.pop(member.id, None)
        if any(member.status == "left" and member.id not in self._due_ns for member in members):
            self.forget(now_ns)  # a guest was never desired, so no `change` follows
        self._set_learners()
        return is_news

    def change(self, now_ns: int, voters: Voters, due_ns: int) -> None:
        """Set the desired voters. New ones can be promoted from `due_ns` on."""
        self.ids = tuple(sorted(set(voters.ids)))
        self._placement.domains = dict(voters.domains if self._state.is_auto_voting else ())
        self.forget(now_ns)
        self._due_ns = {node: self._due_ns.get(node, due_ns) for node in self.ids} | dict.fromkeys(voters.restarted, 0)
        self._set_learners()

    def _set_learners(self) -> None:
        self._state.learners = self.present()[: self._state.voters_max] if self._placement.domains else ()

    def forget(self, now_ns: int) -> None:
        """Drop what is known of members that neither vote nor are to vote.

        While unseen voters are kept, a departure is remembered: the member may vote in a configuration that this node
        has yet to learn.
        """
        concerned = {*self.ids, *self._state.voter_set.ids}
        if not concerned:  # a new engine learns the members first
            return
        if now_ns >= self._unseen_until_ns:
            self._seen -= self.gone - concerned
            self.gone &= concerned
            self._gone_ns = {node: since_ns for node, since_ns in self._gone_ns.items() if node in concerned}
        elif self.gone - concerned:
            self._state.timers.set(("forget", ""), self._unseen_until_ns)
        self.leavers &= concerned
        self._caught_up_ns = {node: until_ns for node, until_ns in self._caught_up_ns.items() if node in concerned}
        self.boots = {node: boot for node, boot in self.boots.items() if node in concerned}

    def on_status(self, now_ns: int, member: NodeId, status: VoterStatus) -> bool:
        """Record a member's status. True if it changed."""
        voter_set = self._state.voter_set
        if status.leaves:  # if it is to vote all the same, it is asked again
            is_new = member not in self.leavers
            self.leavers.add(member)
            self.boots.pop(member, None)
        elif member not in voter_set.ids and status.config_id.cluster not in (NO_CLUSTER, voter_set.config_id.cluster):
            is_new = self.boots.pop(member, None) is not None  # it would not vote here before it has joined
        else:
            is_new = self.boots.get(member) != status.boot
            self.leavers.discard(member)
            self.boots[member] = status.boot
            if is_new:
                self._caught_up_ns.pop(member, None)
            # Before the bootstrap there is nothing to learn, so a response must do.
            needs_no_report = voter_set.config_id == NO_CONFIG_ID
            if member not in voter_set.ids and (status.caught_up or (needs_no_report and not status.asks)):
                is_new = not self.has_caught_up(now_ns, member)
                self._caught_up_ns[member] = now_ns + CAUGHT_UP_NS
        return is_new

    def has_caught_up(self, now_ns: int, member: NodeId) -> bool:
        """True if a member has lately shown that this node reaches it, and that it lacks few decisions."""
        return member in self.boots and now_ns < self._caught_up_ns.get(member, now_ns)

    def present(self) -> list[NodeId]:
        """Return the desired voters that have not failed or left."""
        return [node for node in self.ids if node not in self.gone]

    def away(self, now_ns: int) -> set[NodeId]:
        """Return the members that failed or left, and the voters that have not shown up since this node's start.

        The node reports those as failed only beside a majority of the voters that it remembers, which may never return.
        """
        unseen = {*self._state.voter_set.others} - self._seen
        return self.gone | unseen if now_ns >= self._unheard_ns else self.gone

    def promotable(self, now_ns: int) -> list[NodeId]:
        """Members that are to be made voters now."""
        ids = self._state.voter_set.ids
        is_urgent = len(ids) < SMALL_CONFIG or self._is_misplaced(now_ns)
        return [node for node in self.present() if node not in ids and (is_urgent or self._due_ns[node] <= now_ns)]

    def _is_misplaced(self, now_ns: int) -> bool:
        """True if the loss of one failure domain would stop the pool, and other voters can prevent that."""
        return bool(self._placement.domains) and self._placement.needs(self._incumbents(now_ns), self.present())

    def _incumbents(self, now_ns: int) -> list[NodeId]:
        """Return the remaining voters that are not dead, those that are up first."""
        return sorted({*self._kept(now_ns)} - {*self._dead(now_ns)}, key=lambda node: (node in self.gone, node))

    def unconfirmed(self, now_ns: int) -> list[NodeId]:
        """Return the promotable members that have to catch up, if the configuration has room for another voter."""
        has_room = len(self._kept(now_ns)) - len(self._dead(now_ns)) < self._state.voters_max
        has_room = has_room or self._is_misplaced(now_ns)
        return [node for node in self.promotable(now_ns) if not self.has_caught_up(now_ns, node)] if has_room else []

    def target(self, now_ns: int) -> VoterConfig | None:
        """Return the next configuration: remaining voters plus confirmed new ones. None if no change is due."""
        state, ids = self._state, self._state.voter_set.ids
        kept = self._kept(now_ns)
        new = [node for node in self.promotable(now_ns) if self.has_caught_up(now_ns, node) or node == state.me]
        spare = max(0, len(kept) + len(new) - min(SMALL_CONFIG, state.voters_max))
        kept = sorted({*kept}.difference(self._dead(now_ns)[:spare]))
        target = tuple(sorted(kept + new[: max(0, state.voters_max - len(kept))]))
        target = self._placement.choose([*self._incumbents(now_ns), *new], self.gone) or target
        if self.loses_quorum(target):
            target = tuple(sorted(ids))
        is_last = state.ledger.config.closes or not state.is_closing
        is_same = set(target) == ids and not state.voter_set.forgot & ids and is_last and not state.wants_compaction
        return None if is_same or not target else self.voter_config(target)

    def loses_quorum(self, ids: Sequence[NodeId], proposer: NodeId = "") -> bool:
        """True for other voters than the current ones, if too few of them are up even to readmit one that left.

        Their `proposer` is up. If it is leaving, it must complete what it has accepted, and stays for the next change.
        """
        voter_set, down = self._state.voter_set, self.gone - {proposer}
        return set(ids) != voter_set.ids and len(set(ids) - down) < voter_set.needed_of(len(ids))

    def disputed(self, now_ns: int, voter_config: VoterConfig) -> list[NodeId]:
        """Return the members that a configuration removes or lists with another run, against this node's view.

        A configuration may predate the restart of a voter that lost its state. That voter may have helped to choose it,
        so the others must be able to complete it. The following configuration reinstates the voter.
        """
        forgot = self._state.voter_set.forgot
        boots = zip(voter_config.ids, voter_config.boots, self.voter_config(voter_config.ids).boots, strict=True)
        others = {node for node, theirs, known in boots if theirs > known or (theirs < known and node not in forgot)}
        removable = forgot | self.gone if self._state.is_auto_voting else forgot  # members time a death differently
        removed = {*self._kept(now_ns)} - {*voter_config.ids} - removable
        if removed and self._placement.choose([*voter_config.ids, *sorted(removed)]) == voter_config.ids != ():
            removed.clear()  # their failure domains have no room for them
        return sorted(others | removed)

    def accepts_config(self, now_ns: int, voter_config: VoterConfig, sender: NodeId) -> bool:
        """True if a configuration adds only confirmed members, and of live voters removes its sender or a surplus."""
        ids = self._state.voter_set.ids
        closes, generation = self._state.ledger.config.closes, self._state.ledger.config.generation
        return (
            voter_config.generation in (generation, generation + 1)
            and voter_config.closes in (closes, closes or self._state.is_closing)
            and set(voter_config.ids) - ids - {self._state.me} <= self.boots.keys() & set(self.ids)
            and voter_config.before == tuple(sorted(ids))
            and not set(self.disputed(now_ns, voter_config)) - {self._state.me, sender}
        )

    def next_ns(self, now_ns: int) -> int | None:
        """Return when the target may next change through the passing of time alone."""
        ids = self._state.voter_set.ids
        kept = ids & (self._seen | set(self.ids))
        later_ns = [self._due_ns.get(node, self._unseen_until_ns) for node in {*self.ids, *ids} - kept]
        later_ns += [self._gone_ns[node] + DEAD_NS for node in ids & self.gone]
        return min((at_ns for at_ns in later_ns if at_ns > now_ns), default=None)

    def _dead(self, now_ns: int) -> list[NodeId]:
        """Return the remaining voters that may be removed because they are dead."""
        if not self._state.is_auto_voting:
            return []
        return sorted(node for node in self._kept(now_ns) if now_ns - self._gone_ns.get(node, now_ns) >= DEAD_NS)

    def _kept(self, now_ns: int) -> list[NodeId]:
        """Return the voters that remain. Shortly after a start, those not seen yet are kept too."""
        ids = self._state.voter_set.ids - self.leavers
        return [node for node in ids if node in self.ids or (node not in self._seen and now_ns < self._unseen_until_ns)]

    def voter_config(self, ids: tuple[NodeId, ...]) -> VoterConfig:
        """Build a configuration of these voters. Members with the same information build the same one."""
        state, voter_set = self._state, self._state.voter_set
        boots = dict.fromkeys(ids, 0) | self.boots | {state.me: state.boot}
        boots |= {
            node: boot for node, boot in state.ledger.config.boot_by_voter().items() if node not in voter_set.forgot
        }
        closes = state.is_closing or state.ledger.config.closes
        generation = state.ledger.config.generation + state.wants_compaction
        return VoterConfig(ids, tuple(boots[node] for node in ids), tuple(sorted(voter_set.ids)), closes, generation)
