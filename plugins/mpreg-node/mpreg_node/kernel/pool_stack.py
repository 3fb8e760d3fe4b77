"""One pool at this node: its members, the hubs that it knows, its replica, and the four machines that work for it.

A record becomes truth here in two ways: another node tells it (`take`), or a machine concludes it (`on_verdict`).
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from itertools import chain, repeat
from typing import Any

from msgspec import msgpack, structs

from mpreg_core.contracts.consensus import Voters
from mpreg_core.contracts.events import ChannelRefused, LeaderChanged, MemberChanged, RoundTrip, Verdict
from mpreg_core.contracts.gossip import URGENT, Item
from mpreg_core.contracts.members import Address, Member
from mpreg_core.deprecation import renamed
from mpreg_core.ids import Family, NodeId, PoolId, PoolTier
from mpreg_core.limits import ITEM_BYTES_MAX, POOL_KEYS_MAX, REAP_AFTER_NS
from mpreg_core.names import Endpoint
from mpreg_core.units import NS_PER_MS, NS_PER_S
from mpreg_node.kernel.context import NodeContext
from mpreg_node.kernel.events import HubRecovered, IdConflictSeen, MoveSeen, VotersDue
from mpreg_node.kernel.frames import Goodbye, Welcome
from mpreg_node.kernel.item_store import ItemStore, make_item
from mpreg_node.kernel.member_table import MemberEntry, MemberTable, MergeResult
from mpreg_node.kernel.record_trust import ProofChain
from mpreg_node.kernel.strategy_runner import StrategyRunner
from mpreg_node.kernel.unverified_quota import UnverifiedQuota
from mpreg_node.wire.hub_summary import HubSummary

GOODBYES = 4
"""Members that are told of a departure straight, by stream: the hubs of the pool, then who has been there longest.

Gossip alone is not enough if many leave at once, because those who hear it may be leaving, too. A member whose good-bye
nobody heard counts as a dead voter.
"""

LEAVING_NS = 2 * NS_PER_S
"""A member that has left may still be heard for so long: its last frames are on their way, or it votes."""

ALONE_NS = 2 * NS_PER_S
AWAY_NS = 7 * NS_PER_S
"""If a node has no memory of a pool and knows nobody there, it may have forgotten the members. They call within
`ALONE_NS`. If others remember the node, its members may be guests of another hub. These call within `AWAY_NS`."""

BOOTSTRAP_NS = NS_PER_S
"""How often a hub that waits for others looks whether its engine has learned who votes."""

MANY = 256
VOTER_NS = NS_PER_MS // 10
"""If a pool has `MANY` members or more, this time for each passes until its voters are set again: thousands of members
may come at once."""

ELECTION_NS = 10 * NS_PER_S
"""An engine that has had no voters or no leader for longer does not decide."""

MEMBER = "m"
"""The topic of members' records."""

_members = msgpack.Decoder(Member)


def member_item(member: Member, origin: NodeId, born_ms: int) -> Item:
    """A member's record as an item; urgent."""
    return make_item(f"{MEMBER}/{member.id}", msgpack.encode(member), origin, born_ms, URGENT)


class PoolStack:
    """`is_news` judges the items of its replica. `summaries` are those of the hubs that it knows; `hub` is the way up.

    `entered_ns` is when this node entered it, `changed_ns` when a member last came or went.
    `led_ns` is when its engine or leader last changed.
    `told` is what features hold of what members told, by topic and member: one item each, `<topic>/<member>`.
    `unheard` bounds what it takes.
    `published` is the last kept item of this node, for the gossip probe. The engine probe sets `engine_failure`.
    """

    unheard = renamed("unverified")

    def __init__(
        self,
        state: NodeContext,
        pool: PoolId,
        tier: PoolTier,
        keys: tuple[bytes, ...],
        is_news: Callable[["PoolStack", Item], bool],
    ) -> None:
        state.swapped.pop((tier, "consensus"), None)  # of another pool
        if pool in state.engines:
            state.swapped[tier, "consensus"] = state.engines[pool][:1]
        self.state = state
        self.pool = pool
        self.tier = tier
        self.keys = keys
        self.items = ItemStore(lambda item: is_news(self, item))
        self.table = MemberTable(state.id, lambda: state.wall_ms)
        self.table.set_own(state.now_ns, state.own_record(tier))
        self.hosted: tuple[StrategyRunner, ...] = ()
        self.refused: dict[tuple[NodeId, Family], str] = {}
        self.capture: Callable[[], bytes] = bytes
        self.view_dirty = True
        self.is_left = False
        self.voters = Voters(0, ())
        self._voters_ns = 0  # when they were set last
        self._has_had_voters = False
        self.published: Item | None = None
        self.engine_failure = ""
        self._proofs = ProofChain(state.stream("proof", pool, str(state.now_ns)).randbytes)
        self.hub: NodeId | None = None
        self.summaries: dict[NodeId, HubSummary] = {}
        self.told: defaultdict[str, dict[NodeId, Any]] = defaultdict(dict)
        self.unverified = UnverifiedQuota(self.table)
        self.entered_ns = self.changed_ns = state.now_ns
        engine = {"consensus": state.engines[pool]} if pool in state.engines else {}
        self.host([StrategyRunner(self, *engine.get(part.family, (part,))) for part in state.leading(tier)])
        self._may_have_forgotten = not (state.settings.is_new or engine or self.consensus.journal.records())
        self.table.understands = lambda member: not self.strange(member)

    def host(self, hosted: Sequence[StrategyRunner]) -> None:
        """Have these machines: first the four that lead, by family, and then those beside them."""
        self.hosted, self.led_ns = tuple(hosted), self.state.now_ns
        self.detector, self.gossip, self.consensus, self.router = hosted[:4]
        self.by_plane = {each.plane: [other for other in hosted if other.plane == each.plane] for each in hosted[:4]}

    def leading(self, family: Family) -> StrategyRunner:
        """The machine of a family whose word counts."""
        return next(hosted for hosted in self.hosted if hosted.part.family == family)

    def has_forgotten(self, item: Item) -> bool:
        """True for an old record of a node that is no member. Others still have it if they clean up later."""
        return self.age_ns(item) >= REAP_AFTER_NS and self.table.get(item.key.partition("/")[2]) is None

    def age_ns(self, item: Item) -> int:
        """How long ago an item was written."""
        return max(0, self.state.wall_ms - item.born_ms) * NS_PER_MS

    def strange(self, member: Member) -> dict[Family, tuple[str, str]]:
        """The families in which a member and this node have no protocol in common: what each of the two speaks."""
        common, strange = set[Family](), dict[Family, tuple[str, str]]()
        for theirs in member.speaks:
            for part in (hosted.part for hosted in self.hosted):
                if part.family == theirs.family:
                    low, high = max(part.wire[0], theirs.wire_min), min(part.wire[1], theirs.wire_max)
                    if theirs.strategy == part.protocol and low <= high:
                        common.add(part.family)
                    else:
                        ours_text = f"{part.protocol}/{part.wire[0]}-{part.wire[1]}"
                        theirs_text = f"{theirs.strategy}/{theirs.wire_min}-{theirs.wire_max}"
                        strange.setdefault(part.family, (ours_text, theirs_text))
        return {family: words for family, words in strange.items() if family not in common}

    def as_told_to(self, family: Family, members: Sequence[Member]) -> Sequence[Member]:
        """Tell detector and gossip that a member has left if it speaks another protocol: it cannot answer them.

        An engine hears of all members. Otherwise two groups with different engines could both have a majority.
        """
        if not self.refused or family == "consensus":
            return members
        return [
            structs.replace(member, status="left") if (member.id, family) in self.refused else member
            for member in members
        ]

    def learn_keys(self, keys: Iterable[bytes]) -> None:
        """Other members seal the pool's datagrams with these. The highest key is used, so all come to use the same."""
        known = tuple(sorted({*self.keys, *keys}, reverse=True)[:POOL_KEYS_MAX])
        if known != self.keys:
            self.keys = known
            for hosted in self.hosted:
                hosted.sealer.use(known)

    def publish(self, item: Item) -> None:
        """Hold an item if it is one to keep, and have it spread."""
        if len(item.payload) > ITEM_BYTES_MAX:  # no member takes it
            self.state.exceeded("ITEM_BYTES_MAX")
        if item.kept:
            self.items.put(item)
            self.published = item
        else:
            self.items.mark_seen(item.stamp)
        self.gossip.call("on_publish", item)

    # what others say of members

    def take(
        self, member: Member, cause: str, *, spread: bool = True, is_proven: bool = False, age_ns: int = 0
    ) -> bool:
        """Merge a record. If it changes something, `spread` tells the pool. True if the table has the record now.

        `is_proven`: the member was asked. Otherwise `hearsay` says how much of it counts. If this node hears
        of a member only after it has gone, it has been gone for the `age_ns` of the record.
        """
        held, now_ns = self.table.member(member.id), self.state.now_ns
        if held is None and member.status in ("failed", "left"):
            now_ns -= age_ns
        if member.id == self.state.id and member.started_ms != self.state.settings.started_ms:
            self.state.is_remembered = True
        teller = self.state.sender if cause == "gossip" else None
        outcome = self.table.merge(now_ns, member, cause, is_proven=is_proven, teller=teller)
        is_doubted = outcome.change is not None and outcome.change.member.status == "suspect" != member.status
        self._act(outcome, spread=spread or is_doubted)
        if held is not None and member.id != self.state.id:
            if outcome.conflict is not None:
                self.tell_of_itself(member, held.address)  # it gets above the record, or steps aside
            elif outcome.change is None and held.status == "left" and member.started_ms > held.started_ms:
                self.tell_of_itself(held, member.address)  # it does not remember that it left
        if is_doubted:  # others say that it is gone: look for it at once
            self.detector.call("on_evidence", member.id, "unreachable")
        return outcome.change is not None and not is_doubted

    def take_page(self, welcome: Welcome) -> None:
        """Merge the records of a `Welcome`. The pool knows them already."""
        for member, gone_s in zip(welcome.members, chain(welcome.gone_s, repeat(0)), strict=False):
            if self.take(member, "welcome", spread=False, age_ns=gone_s * NS_PER_S):
                self.items.put(self._item_of(member))

    def _item_of(self, member: Member) -> Item:
        """The record of a member that is gone is as old as that news."""
        gone_ms = self.table.gone_ns(self.state.now_ns, member.id) // NS_PER_MS
        return member_item(member, member.id, self.state.wall_ms - gone_ms)

    def take_item(self, item: Item) -> None:
        """Merge a record that came by gossip."""
        member = _members.decode(item.payload)
        if item.key != f"{MEMBER}/{member.id}":
            raise ValueError("a member's record under another key")
        if self.take(member, "gossip", spread=False, age_ns=self.age_ns(item)):
            self.items.put(item)

    def would_take(self, item: Item) -> bool:
        """True if a record that came by gossip is news."""
        member = _members.decode(item.payload)
        is_over = self.table.forgets and member.status in ("failed", "left") and self.has_forgotten(item)
        return not is_over and self.table.is_news(self.state.now_ns, member, self.state.sender)

    def on_heard(self, entry: MemberEntry, sender: Endpoint) -> None:
        """A member sent something. If the table says that it has left, the good-bye was false: tell the member.

        It is told at the address from which it sends, because the address in the record may be false, too.
        """
        if entry.member.status == "left" and self.state.now_ns - entry.since_ns > LEAVING_NS:
            self.tell_of_itself(entry.member, sender)

    def tell_of_itself(self, known: Member, at: Address | Endpoint) -> None:
        """Send a member what the pool holds of it, to where it is now. Or send this node's own record there."""
        me = self.table.member(self.state.id)
        assert me is not None
        self.state.tell((at,), Welcome(self.pool, (known, me), keys=self.keys, joins=False))

    # what machines conclude

    def on_verdict(self, verdict: Verdict) -> None:
        """Merge what a detector says. If a member answers, but the table says that it is dead, tell the member.

        If a detector accuses an incarnation that the table does not know, it may have heard a lie. It gets the table's
        record again. Otherwise it could never say that the member has failed.
        """
        self._act(self.table.conclude(self.state.now_ns, verdict), spread=True)
        held = self.table.member(verdict.peer)
        if held is None:
            return
        if verdict.status != "alive" and verdict.incarnation > held.incarnation:
            self.update_machines((held,))
        elif verdict.status == "alive" and held.status in ("suspect", "failed"):
            self.tell_of_itself(held, held.address)

    def on_round_trip(self, event: RoundTrip) -> None:
        """A detector measured one."""
        if (entry := self.table.get(event.peer)) is not None:
            entry.rtt_before_ns, entry.rtt_ns = entry.rtt_ns, event.rtt_ns
        self.gossip.call("on_round_trip", event.peer, event.rtt_ns)

    def _act(self, outcome: MergeResult, *, spread: bool) -> None:
        state = self.state
        if outcome.conflict is not None:
            state.emit(self, outcome.conflict)
        if outcome.twin is not None:
            state.emit(self, IdConflictSeen(outcome.twin))
        if outcome.moved is not None:
            state.emit(self, MoveSeen(outcome.moved))
        if outcome.refute is not None:
            state.announce(above=outcome.refute)
        if outcome.forgotten is not None:
            self.update_machines((structs.replace(outcome.forgotten, status="left"),))
            self.forget(outcome.forgotten.id)
        if outcome.change is not None:
            self._changed(outcome.change)
            if spread:
                self.publish(self._item_of(outcome.change.member))

    def _changed(self, change: MemberChanged) -> None:
        """Tell of a member that came, went or changed: the machines, then the rest of the node."""
        member = change.member
        self._check_protocols(member)
        self.view_dirty = True
        if member.id in self.summaries:
            self.hold_hub(self.summaries[member.id])
        left_before = change.previous is None and member.status == "left"  # this node never knew it as a member
        if change.change != "updated" and not left_before:
            self.changed_ns = self.state.now_ns
        self.update_machines((member,))
        if change.previous in (None, "left") or member.status == "left":
            self._review_voters()
        if left_before:
            return
        self.state.emit(self, change)
        self.state.count("mpreg_member_changes_total", pool=self.pool, change=change.change)
        if change.change == "failed":
            self.state.count("membership_failures_total")

    def _check_protocols(self, member: Member) -> None:
        strange = self.strange(member)
        for family in {theirs.family for theirs in member.speaks} - strange.keys():
            self.refused.pop((member.id, family), None)
        for family, (ours, theirs) in strange.items():
            if (member.id, family) not in self.refused:
                self.refused[member.id, family] = f"{member.id} speaks {theirs}, this node {ours}"
                self.state.emit(self, ChannelRefused(member.id, family, ours, theirs))

    def review_protocols(self) -> None:
        """This node speaks other protocols now: see who understands it, and tell the machines."""
        before = {*self.refused}
        for entry in self.table:
            self._check_protocols(entry.member)
        changed = {node for node, _ in before ^ self.refused.keys()}
        self.update_machines([entry.member for entry in self.table if entry.member.id in changed])

    def hold_hub(self, summary: HubSummary) -> None:
        """Keep a hub's newest summary. Where the summary and the table differ, the table is right."""
        held, new = self.summaries.get(summary.hub), summary.seen_as(self.table.member(summary.hub))
        self.summaries[summary.hub] = new
        self.view_dirty = True
        if held is not None and new.is_usable and not held.is_usable:
            self.state.emit(self, HubRecovered(held))

    # what the machines are told

    def update_machines(self, changed: Sequence[Member]) -> None:
        """Members are new or changed."""
        for hosted in (self.detector, self.gossip, self.consensus):
            hosted.call("on_members", self.as_told_to(hosted.part.family, changed))

    def _review_voters(self) -> None:
        """Set the voters now. In a pool of `MANY` do so a moment later, if it has just been done."""
        due_ns = self._voters_ns + len(self.table) * VOTER_NS
        if len(self.table) < MANY or due_ns <= self.state.now_ns:
            self.set_voters()
        else:
            self.state.emit(self, VotersDue(due_ns))

    def set_voters(self) -> None:
        """All members at home here vote until they leave, alive or not: a failure does not make a pool smaller.

        Guests do not vote. They all go when their own hub comes back, and the pool could lose its majority.
        Nobody votes as long as this node may have forgotten all others: it would decide alone.
        """
        self._voters_ns = self.state.now_ns
        ids = tuple(sorted(entry.member.id for entry in self.table if self.is_to_vote(entry.member)))
        due_ns = self.entered_ns + (AWAY_NS if self.state.is_remembered else ALONE_NS)
        if len(self.table) == 1 and self._may_have_forgotten and self.state.now_ns < due_ns:
            ids = ()
            self.state.emit(self, VotersDue(due_ns))
        if self.awaited():
            ids = ()
            self.state.emit(self, VotersDue(self.state.now_ns + BOOTSTRAP_NS))
        self._has_had_voters = self._has_had_voters or bool(ids)
        if ids != self.voters.ids or not self.voters.epoch:
            self.voters = Voters(self.voters.epoch + 1, ids)
            self.consensus.call("on_voters", self.voters)

    def awaited(self) -> int:
        """How many more global hubs this one must meet before the pool first decides: `federation.bootstrap_expect`.

        None if the engine knows its voters, from its journal or from other members, or if something outside decides.
        """
        expected = self.state.settings.bootstrap_expect
        if not expected or self._has_had_voters or self.tier != "global" or self.state.stands_by:
            return 0
        if self.consensus.part.companion is not None or self.counted():
            return 0
        hubs = sum(entry.member.leads("global") and entry.member.status != "left" for entry in self.table)
        return max(0, expected - hubs)

    def is_to_vote(self, member: Member) -> bool:
        """True for members at home here that did not leave, and for the hub whose name the pool has: it comes back."""
        place = self.pool.partition(":")[2]
        if self.tier == "local":
            return member.id == place or (member.status != "left" and member.home in (None, place))
        if self.tier == "regional" and member.region != place:
            return False
        return member.status != "left" or (self.tier == "regional" and member.leads("regional"))

    def counted(self) -> Sequence[NodeId]:
        """Who votes now, as the pool's engine says."""
        return [] if self.consensus.stopped else list(self.consensus.machine.voters())

    def forgetful(self) -> Sequence[NodeId]:
        """The voters that may not vote for now, because they lost their memory, if the engine tells that."""
        return [] if self.consensus.stopped else list(getattr(self.consensus.machine, "forgetful", list)())

    def trouble(self) -> str | None:
        """Why the pool cannot decide now, if something outside decides for it. None if its voters decide."""
        if self.consensus.part.companion is None or self.consensus.stopped:
            return None
        return str(self.consensus.machine.health())

    def needs_voters(self) -> bool:
        """False if something outside decides. Also if this node leads the pool and drains, and all others have gone."""
        is_left = self.state.draining and self.tier == self.state.lower and len(self.table.present()) < 2
        return self.trouble() is None and not is_left

    def on_leader(self, _: LeaderChanged) -> None:
        """The engine follows another leader, or none."""
        self.led_ns = self.state.now_ns
        self.state.count("mpreg_leader_changes_total", pool=self.pool)

    def undecided(self) -> str:
        """Why the pool decides nothing, by its engine or its probe, however many voters answer. Empty if it decides."""
        if not self.needs_voters():
            return self.trouble() or ""
        if awaited := self.awaited():
            expected = self.state.settings.bootstrap_expect
            return f"it has met {expected - awaited} of the {expected} global hubs of federation.bootstrap_expect"
        return self._leaderless() or self.engine_failure

    def _leaderless(self) -> str:
        is_new = self.state.now_ns - self.led_ns <= ELECTION_NS
        if is_new or self.consensus.stopped or self.state.id not in self.voters.ids:
            return ""
        if not self.counted():
            return "this node does not know who votes"
        return "its voters have no leader" if getattr(self.consensus.machine.snapshot(), "leader", None) == "" else ""

    def drop_record(self, topic: str, node: NodeId) -> None:
        """Keep what a member told of a topic no longer."""
        self.items.remove(f"{topic}/{node}")
        self.told[topic].pop(node, None)

    def forget(self, node: NodeId) -> None:
        """A member is long gone."""
        for topic in (MEMBER, *self.told):
            self.drop_record(topic, node)
        self.unverified.forget(node)
        self.refused = {key: words for key, words in self.refused.items() if key[0] != node}

    # this node

    def introduce(self) -> None:
        """Tell the pool this node's own record."""
        me = self._proofs.sign(self.state.own_record(self.tier))
        self.table.set_own(self.state.now_ns, me)
        self.view_dirty = True
        self.update_machines((me,))
        self.set_voters()
        self.publish(member_item(me, me.id, self.state.wall_ms))

    def say_goodbye(self) -> None:
        """Tell the pool that this node leaves it."""
        state = self.state
        me = self._proofs.sign(structs.replace(state.own_record(self.tier), status="left"))
        self.table.set_own(state.now_ns, me)
        self.publish(member_item(me, me.id, state.wall_ms))
        for hosted in self.hosted:
            hosted.call("on_leave")
        self.set_voters()
        staying = sorted(self.table.present(), key=lambda member: (member.tier != self.tier, member.started_ms))
        state.tell([member.address for member in staying[:GOODBYES]], Goodbye(self.pool, me))

    def vote_only(self) -> None:
        """This node has left the pool: its engine alone goes on, as long as the others need it."""
        for hosted in self.hosted:
            if hosted is not self.consensus:
                hosted.stop()

    def may_leave(self) -> bool:
        """False while the pool's engine needs this node's vote."""
        is_alone = all(member.id == self.state.id for member in self.table.present())
        return self.consensus.stopped or is_alone or bool(self.consensus.machine.may_leave())
