"""One pool at this node: its members, its hub summaries, its gossip replica, and its four strategy machines.

The member table has two sources: records from other nodes (`take`), and verdicts of the detector (`on_verdict`).
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from itertools import chain, repeat
from typing import Any

from msgspec import msgpack, structs

from mpreg_core.contracts.consensus import CatchUp, Voters
from mpreg_core.contracts.events import ChannelRefused, Delivered, LeaderChanged, MemberChanged, RoundTrip, Verdict
from mpreg_core.contracts.gossip import URGENT, Item
from mpreg_core.contracts.members import Address, Member
from mpreg_core.ids import Family, NodeId, PoolId, PoolTier
from mpreg_core.limits import ITEM_BYTES_MAX, POOL_KEYS_MAX, REAP_AFTER_NS
from mpreg_core.names import Endpoint
from mpreg_core.toolbox.silence import SILENCE_NS
from mpreg_core.units import NS_PER_MS, NS_PER_S
from mpreg_node.kernel.context import NodeContext
from mpreg_node.kernel.events import HubRecovered, IdConflictSeen, MoveSeen, VotersDue
from mpreg_node.kernel.frames import Goodbye, Welcome
from mpreg_node.kernel.hierarchy.roster import Roster
from mpreg_node.kernel.item_store import ItemStore, make_item
from mpreg_node.kernel.member_table import MemberEntry, MemberTable, MergeResult
from mpreg_node.kernel.record_trust import ProofChain
from mpreg_node.kernel.strategy_runner import StrategyRunner
from mpreg_node.kernel.unverified_quota import UnverifiedQuota
from mpreg_node.wire.hub_summary import HubSummary

GOODBYES = 4
"""Members that get a `Goodbye` directly, by stream: the hubs of the pool, then the oldest members.

Gossip alone is not enough if many leave at once, because its receivers may be leaving, too. A member whose `Goodbye` is
lost counts as a dead voter.
"""

LEAVING_NS = 2 * NS_PER_S
"""Time for which a member that has left may still send frames: they are in flight, or it still votes.

After so long a silence, it gets no `Goodbye`, because its machine may be off.
"""

ALONE_NS = 2 * NS_PER_S
AWAY_NS = 7 * NS_PER_S
"""Time for which a node that is alone, and has no journal of the pool, waits for members that it may have forgotten.

They contact it within `ALONE_NS`. If others remember the node, its members may be guests of another hub. Those contact
it within `AWAY_NS`.
"""

ABSENT_NS = 15 * NS_PER_S
"""Time after a restart in which a remembered voter must show up. Otherwise it counts as failed."""

RESTART_NS = 300 * NS_PER_S
"""Time for which a hub that was shut down remains one of three voters."""

LINGER_NS = 500 * NS_PER_MS
"""Time for which such a hub still runs. If another one leaves at the same moment, it must vote on their removal."""

BOOTSTRAP_NS = NS_PER_S
"""Interval at which a member that may not found its pool checks whether its engine has learned the voters."""

DOMAINS_MIN = 3
"""With fewer failure domains, one of them holds half of the votes wherever the voters are."""

MANY = 256
VOTER_NS = NS_PER_MS // 10
"""Minimum interval between voter updates, per member, in a pool of `MANY` or more. Thousands may join at once."""

ELECTION_NS = 10 * NS_PER_S
"""An engine without voters or a leader for longer than this is reported as unable to decide."""

MEMBER = "m"
"""The topic of members' records."""

_members = msgpack.Decoder(Member)


def member_item(member: Member, origin: NodeId, born_ms: int) -> Item:
    """Wrap a member's record as an urgent gossip item."""
    return make_item(f"{MEMBER}/{member.id}", msgpack.encode(member), origin, born_ms, URGENT)


class PoolStack:
    """This node's state of one pool, and the machines that run in it. `is_news` judges the items of its replica.

    - `table`, `items`: the member table, and the gossip replica.
    - `keys`: authenticate the pool's datagrams, highest first.
    - `hosted`: the strategy runners. The first four are the active `detector`, `gossip`, `consensus` and `router`.
    - `voters`: the voters last passed to the engine. Their epoch grows with each change.
    - `absent`: the voters of this node's last run that the pool has not heard of since, each with a failed record.
    - `roster`: the hubs that the pool expects.
    - `refused`: (member, family) -> our protocol and theirs, if they do not match.
    - `summaries`: the newest summary of each known hub. `hub` is the next hop towards the pool above.
    - `told`: topic -> member -> a feature's decoded form of the item `<topic>/<member>`.
    - `unverified`: bounds the items of nodes that never sent this node a frame.
    - `capture`: returns the state that a checkpoint of the engine covers. `is_expected`: see `GossipContext`.
    - `welcome_items`: the keys of the items that a `Welcome` carries.
    - `view_dirty`: the router needs a new view.
    - `is_left`: this node has left the pool. While it `is_leaving`, it only completes what it has begun there.
    - `entered_ns`, `changed_ns`, `led_ns`: when this node entered, when a member last changed its status, and when the
      engine or its leader last changed.
    - `published`: this node's last kept item, for the gossip probe. The engine probe sets `engine_failure`.
    """

    def __init__(
        self,
        state: NodeContext,
        pool: PoolId,
        tier: PoolTier,
        keys: tuple[bytes, ...],
        is_news: Callable[[PoolStack, Item], bool],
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
        self.refused: dict[tuple[NodeId, Family], tuple[str, str]] = {}
        self.capture: Callable[[], bytes] = bytes
        self.is_expected: Callable[[str], bool] = lambda key: False
        self.welcome_items: tuple[str, ...] = ()
        self.view_dirty = True
        self.is_left = self.is_leaving = False
        self.voters = Voters(0, ())
        self.absent: dict[NodeId, Member] = {}
        self.roster = Roster(state, tier)
        self._voters_ns = 0  # when they were set last
        self._domains: dict[NodeId, str] = {}  # of the desired voters
        self._shut_down: set[NodeId] = set()  # hubs, also after their return
        self._admitted: set[NodeId] = set()  # global hubs whose `Hello` came before the engine had voters
        self._unjoined: set[NodeId] = set()
        self.published: Item | None = None
        self.engine_failure = ""
        self.was_recovered = False  # by this process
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
        """Set the runners: first the four active ones, by family, then those in shadow."""
        self.hosted, self.led_ns = tuple(hosted), self.state.now_ns
        self.detector, self.gossip, self.consensus, self.router = hosted[:4]
        self.by_plane = {each.plane: [other for other in hosted if other.plane == each.plane] for each in hosted[:4]}

    def invalidate_view(self) -> None:
        """Have the router get a new view soon."""
        self.view_dirty = True
        self.state.on_topology()

    def leading(self, family: Family) -> StrategyRunner:
        """Return the active runner of a family."""
        return next(hosted for hosted in self.hosted if hosted.part.family == family)

    def has_forgotten(self, item: Item) -> bool:
        """True for an old item of a non-member. Other nodes still have it if they reap later."""
        return self.age_ns(item) >= REAP_AFTER_NS and self.table.get(item.key.partition("/")[2]) is None

    def age_ns(self, item: Item) -> int:
        """Return the time since an item was written."""
        return max(0, self.state.wall_ms - item.born_ms) * NS_PER_MS

    def strange(self, member: Member) -> dict[Family, tuple[str, str]]:
        """Return the families in which a member shares no protocol with this node: family -> (ours, theirs)."""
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
        """Return the members as the machine of a family is to see them.

        For detector and gossip, a member with another protocol has left: it cannot respond to them. An engine sees all
        members. Otherwise two groups with different engines could both have a majority.
        """
        if not self.refused or family == "consensus":
            return members
        return [
            structs.replace(member, status="left") if (member.id, family) in self.refused else member
            for member in members
        ]

    def learn_keys(self, keys: Iterable[bytes]) -> None:
        """Merge other members' datagram keys. The highest key seals, so all members converge on one."""
        known = tuple(sorted({*self.keys, *keys}, reverse=True)[:POOL_KEYS_MAX])
        if known != self.keys:
            self.keys = known
            for hosted in self.hosted:
                hosted.sealer.use(known)

    def publish(self, item: Item) -> None:
        """Gossip an item, and store it if it is a kept one."""
        if len(item.payload) > ITEM_BYTES_MAX:  # no member takes it
            self.state.exceeded("ITEM_BYTES_MAX")
        if item.kept:
            self.items.put(item)
            self.published = item
        else:
            self.items.mark_seen(item.stamp)
        self.gossip.call("on_publish", item)

    # records from other nodes

    def take(
        self, member: Member, cause: str, *, spread: bool = True, is_proven: bool = False, age_ns: int = 0
    ) -> bool:
        """Merge a member's record, and gossip a change if `spread` is set. Return True if the table now has the record.

        `is_proven`: the member confirmed it. Otherwise `record_trust` decides how much of it counts. `age_ns` backdates
        the failure or departure of a member that this node did not know.
        """
        held, now_ns = self.table.member(member.id), self.state.now_ns
        if held is None and member.status in ("failed", "left"):
            now_ns -= max(0, age_ns)  # a wall clock may be behind the one that dated the failure
        if member.id == self.state.id and member.started_ms != self.state.settings.started_ms:
            self.state.is_remembered = True
        reporter = self.state.sender if cause == "gossip" else None
        outcome = self.table.merge(now_ns, member, cause, is_proven=is_proven, reporter=reporter)
        is_doubted = outcome.change is not None and outcome.change.member.status == "suspect" != member.status
        self._act(outcome, spread=spread or is_doubted)
        if held is not None and member.id != self.state.id:
            if outcome.conflict is not None:
                self.tell_of_itself(member, held.address)  # it refutes the record, or yields
            elif outcome.change is None and held.status == "left" and member.started_ms > held.started_ms:
                self.tell_of_itself(held, member.address)  # it does not remember that it left
        if is_doubted or self._is_unconfirmed_failure(member):  # others report it as gone: probe it at once
            if (entry := self.table.get(member.id)) is not None and member.status == "failed":
                entry.reported_failed = member.incarnation
            self.detector.call("on_evidence", member.id, "unreachable")
        return outcome.change is not None and not is_doubted

    def _is_unconfirmed_failure(self, member: Member) -> bool:
        """True for the first failure report about a suspect. The suspicion may have overtaken it on another route.

        Further copies must not count as news, or gossip would spread each of them again.
        """
        entry = self.table.get(member.id) if member.status == "failed" else None
        if entry is None or entry.member.status != "suspect":
            return False
        return entry.member.incarnation == member.incarnation != entry.reported_failed

    def force_leave(self, node: NodeId) -> None:
        """Declare that a failed or stopped member has left for good. If it runs after all, it refutes that."""
        member = self.table.member(node)
        if member is not None and (member.status == "failed" or self._may_restart(member)):
            incarnation = member.incarnation + (member.status == "left")  # or the record would be no news
            self.take(structs.replace(member, status="left", draining=False, incarnation=incarnation), "force-leave")

    def take_page(self, welcome: Welcome) -> None:
        """Merge the records and items of a `Welcome`. The pool knows them already."""
        for member, gone_s in zip(welcome.members, chain(welcome.gone_s, repeat(0)), strict=False):
            if self.take(member, "welcome", spread=False, age_ns=gone_s * NS_PER_S):
                self.items.put(self._item_of(member))
        for it in welcome.items:
            if it.key in self.welcome_items:
                self.state.emit(self, Delivered(it.key, it.stamp, it.payload, it.origin, it.born_ms, 1))

    def _item_of(self, member: Member) -> Item:
        """Build the item of a record. That of a failed or left member is dated at that change."""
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
        if self._is_unconfirmed_failure(member):
            return True
        return not is_over and self.table.is_news(self.state.now_ns, member, self.state.sender)

    def on_heard(self, entry: MemberEntry, sender: Endpoint) -> None:
        """Handle a frame from a member. If the table has it as left, that record was false: let the member refute it.

        The record goes to the frame's source, because the address in the record may be false, too.
        """
        if entry.member.status == "left" and self.state.now_ns - entry.since_ns > LEAVING_NS:
            self.tell_of_itself(entry.member, sender)

    def tell_of_itself(self, known: Member, at: Address | Endpoint) -> None:
        """Send a member the pool's record of it, together with this node's own, so that it can refute the record."""
        me = self.table.member(self.state.id)
        assert me is not None
        self.state.tell((at,), Welcome(self.pool, (known, me), keys=self.keys, joins=False))

    # verdicts

    def on_verdict(self, verdict: Verdict) -> None:
        """Merge a detector's verdict. If a suspect or failed member responds, send it its record to refute.

        A detector that suspects an incarnation above the table's may have received a forged one. It gets the table's
        record again. Otherwise it could never declare the member failed.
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
        """Store a round trip that the detector measured, and pass it to gossip."""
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
            self.dismiss(outcome.forgotten)
        if outcome.change is not None:
            self._changed(outcome.change)
            if spread:
                self.publish(self._item_of(outcome.change.member))

    def _changed(self, change: MemberChanged) -> None:
        """Pass a membership change to the machines, then to the rest of the node."""
        member = change.member
        if (entry := self.table.get(member.id)) is not None:
            self.roster.on_member(entry)
        self._check_protocols(member)
        self.invalidate_view()
        if member.id in self.summaries:
            self.hold_hub(self.summaries[member.id])
        left_before = change.previous is None and member.status == "left"  # this node never knew it as a member
        if change.change != "updated" and not left_before:
            self.changed_ns = self.state.now_ns
        self.update_machines((member,))
        if self._may_restart(member):
            self._shut_down.add(member.id)
        has_moved = member.id in self._domains and self._domains[member.id] != self.state.domain_of(member, self.tier)
        if change.cause == "hello" and change.previous is None and member.tier == "global" and not self.counted():
            self._admitted.add(member.id)
        may_count = member.id in self._unjoined or (
            (member.status == "failed" or member.tier == self.tier) and not self.counted()
        )
        if change.previous in (None, "left") or member.status == "left" or has_moved or may_count:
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
                self.refused[member.id, family] = ours, theirs
                self.state.emit(self, ChannelRefused(member.id, family, ours, theirs))

    def review_protocols(self) -> None:
        """Recheck all members after this node's protocols have changed, and update the machines."""
        before = {*self.refused}
        for entry in self.table:
            self._check_protocols(entry.member)
        changed = {node for node, _ in before ^ self.refused.keys()}
        self.update_machines([entry.member for entry in self.table if entry.member.id in changed])

    def hold_hub(self, summary: HubSummary) -> None:
        """Store a hub's newest summary. Where it differs from the member table, the table wins."""
        held, new = self.summaries.get(summary.hub), summary.seen_as(self.table.member(summary.hub))
        self.summaries[summary.hub] = new
        self.invalidate_view()
        if held is not None and new.is_usable and not held.is_usable:
            self.state.emit(self, HubRecovered(held))

    # input of the machines

    def update_machines(self, changed: Sequence[Member]) -> None:
        """Pass new or changed members to detector, gossip and consensus."""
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
        """Compute the voters, and pass a change to the engine.

        Members whose home is this pool are desired until they leave, alive or not: only a quorum removes the dead.
        Guests do not vote. They all leave when their own hub returns, and the pool could lose its majority. There are
        no voters while this node may have forgotten all others: it would decide alone.
        """
        self._voters_ns = self.state.now_ns
        self._unjoined = self._find_unjoined()
        known = {entry.member.id for entry in self.table if self.is_to_vote(entry.member)}
        staying = [*sorted(known - self._unjoined), *self._await_absent()]
        ids = tuple(sorted([*staying, *self._await_restart(staying), *self._await_configuration(staying)]))
        due_ns = self.entered_ns + (AWAY_NS if self.state.is_remembered else ALONE_NS)
        if len(self.table) - len(self._unjoined) == 1 and self._may_have_forgotten and self.state.now_ns < due_ns:
            ids = ()
            self.state.emit(self, VotersDue(due_ns))
        if self.awaited():
            ids = ()
            self.state.emit(self, VotersDue(self.state.now_ns + BOOTSTRAP_NS))
        domains = self._find_domains(ids)
        if (ids, domains) != (self.voters.ids, self.voters.domains) or not self.voters.epoch:
            self.voters = Voters(self.voters.epoch + 1, ids, domains, tuple(sorted(self._shut_down.intersection(ids))))
            self.consensus.call("on_voters", self.voters)

    def _find_unjoined(self) -> set[NodeId]:
        """Return the members that failed before their join was complete, as behind a firewall, if there are no voters.

        An engine bootstraps only with a majority of the desired voters, so it would wait for them for ever. A record
        names a parent once its node was welcomed. Of a global hub, only the member that admitted it can tell.
        """
        if self.counted() or self.state.is_remembered:
            return set()
        admitted = set() if self.state.expects_hubs else self._admitted
        silent = (entry.member for entry in self.table if entry.member.status == "failed" and entry.heard_ns < 0)
        return {it.id for it in silent if it.parent is None and (it.tier != self.tier or it.id in admitted)}

    def _find_domains(self, ids: Sequence[NodeId]) -> tuple[tuple[NodeId, str], ...]:
        """Return the failure domains of the desired voters: regions in the global pool, and zones in a regional one."""
        if self.tier == "local" or not self.state.settings.places_voters:
            return ()
        members = (self.table.member(node) or self.absent[node] for node in ids)
        self._domains = {member.id: self.state.domain_of(member, self.tier) for member in members}
        if len({*self._domains.values()} - {""}) < DOMAINS_MIN:
            return ()
        return tuple((node, domain) for node, domain in self._domains.items() if domain)

    def _await_absent(self) -> list[NodeId]:
        """Return the remembered voters that the engine still counts and the table lacks. They stay desired."""
        if not self.absent:
            return []
        self.state.emit(self, VotersDue(max(self.entered_ns + ABSENT_NS, self.state.now_ns + BOOTSTRAP_NS)))
        if not (voters := self.counted()):  # an engine may name none before its first input
            return []
        self.absent = {node: it for node, it in self.absent.items() if node in voters and self.table.get(node) is None}
        return list(self.absent)

    def _await_restart(self, staying: Sequence[NodeId]) -> list[NodeId]:
        """Return the third voter if it is a hub that was shut down a short while ago. It stays desired.

        The quorum is two either way. But if one of the others fails, only a hub that has kept its vote can replace it.
        """
        voters = self.counted()
        if (len(staying), len(voters)) != (2, 3) or len(stopped := {*voters}.difference(staying)) != 1:
            return []
        if self.forgetful() or getattr(self.consensus.part.options, "threshold", 0) > 2 / 3:  # it is needed to decide
            return []
        entry = self.table.get(min(stopped))
        if entry is None or not self._may_restart(entry.member) or self.state.now_ns >= entry.since_ns + RESTART_NS:
            return []
        self.state.emit(self, VotersDue(entry.since_ns + RESTART_NS))
        return [*stopped]

    def _await_configuration(self, staying: Sequence[NodeId]) -> list[NodeId]:
        """Return the hubs that were shut down before the engine had learned its voters. They may be those voters.

        They stay desired while they still run, so that the engine hears them. If hubs are expected, they stay longer,
        so that a minority does not bootstrap a second pool.
        """
        if self.counted():
            return []
        now_ns, are_expected = self.state.now_ns, self.tier == "global" and self.state.expects_hubs
        stopped = [
            entry.member.id
            for entry in map(self.table.get, {*self.voters.ids}.difference(staying, (self.state.id,)))
            if entry and self._may_restart(entry.member) and (are_expected or now_ns < entry.since_ns + LEAVING_NS)
        ]
        if stopped:
            self.state.emit(self, VotersDue(now_ns + BOOTSTRAP_NS))
        return stopped

    @staticmethod
    def _may_restart(member: Member) -> bool:
        """True for a hub that has drained and left, unlike one that moves to another pool or is forced out."""
        return member.status == "left" and member.draining and member.tier != "cluster"

    def fail_absent(self) -> None:
        """Declare the remembered voters failed that have not shown up in time, although a majority has."""
        if self.absent and self.state.now_ns >= self.entered_ns + ABSENT_NS and self.has_majority():
            for member in list(self.absent.values()):
                if member.id in self.counted():
                    self.take(member, "remembered")

    def has_majority(self) -> bool:
        """True if most voters are present."""
        voters = self.counted() or self.voters.ids
        return 2 * len({each.id for each in self.table.present()}.intersection(voters)) > len(voters)

    def awaited(self) -> str:
        """Return why no member may found this pool yet (`hierarchy/founding.py`), or an empty text.

        It is empty if the engine knows its voters, from its journal or from other members.
        """
        if self.tier == "local" or self.counted():
            return ""
        if self.state.awaits and self.state.settings.tier == self.tier:
            return self.state.awaits
        members = (entry.member for entry in self.table if entry.member.status != "left" or entry.member.draining)
        hubs = [member for member in members if member.leads(self.tier)]
        waiting = [hub.id for hub in hubs if hub.founding == "waits"] if all(hub.founding for hub in hubs) else []
        return f"{min(waiting)} waits for other hubs before it founds the pool" if waiting else ""

    def is_to_vote(self, member: Member) -> bool:
        """True for members of this home pool that did not leave. The pool's own hub always votes: it returns."""
        place = self.pool.partition(":")[2]
        if self.tier == "local":
            return member.id == place or (member.status != "left" and member.home in (None, place))
        if self.tier == "regional" and member.region != place:
            return False
        return member.status != "left" or (self.tier == "regional" and member.leads("regional"))

    def keeps_vote(self, member: Member) -> bool:
        """True for a hub that was shut down, while the pool waits for its restart."""
        return member.id in self.voters.ids and not self.is_to_vote(member)

    def counted(self) -> Sequence[NodeId]:
        """Return the current voters according to the engine."""
        return [] if self.consensus.stopped else list(self.consensus.machine.voters())

    def forgetful(self) -> Sequence[NodeId]:
        """Return the voters that lost their storage and may not vote yet, if the engine reports them."""
        return [] if self.consensus.stopped else list(getattr(self.consensus.machine, "forgetful", list)())

    def catch_up(self) -> CatchUp | None:
        """Return the progress of the engine while it lacks decisions, and else of gossip, if they report it."""
        machines = (it.machine for it in (self.consensus, self.gossip) if not it.stopped)
        return next(filter(None, (getattr(it, "catch_up", lambda: None)() for it in machines)), None)

    def is_being_updated(self) -> bool:
        """True while a member sends the engine what it lacks. Its voters may then be those of long ago."""
        engine = self.consensus
        if engine.stopped or self.state.now_ns - engine.heard_ns >= SILENCE_NS:
            return False
        return getattr(engine.machine, "catch_up", lambda: None)() is not None

    def repair_bytes(self) -> int:
        """Return the size of what gossip's anti-entropy is fetching, if it reports that."""
        return 0 if self.is_left or self.gossip.stopped else int(getattr(self.gossip.machine, "repair_bytes", int)())

    def trouble(self) -> str | None:
        """Return the health error of the external system that decides for the pool. None if its voters decide."""
        if self.consensus.part.companion is None or self.consensus.stopped:
            return None
        return str(self.consensus.machine.health())

    def recover(self) -> None:
        """Make this node the only voter, if its engine has a state."""
        self.consensus.call("on_recover")
        self.was_recovered = True

    def needs_voters(self) -> bool:
        """False if an external system decides, or if this node leads the pool, drains, and is the last member."""
        is_left = self.state.draining and self.tier == self.state.lower and len(self.table.present()) < 2
        return self.trouble() is None and not is_left

    def on_leader(self, _: LeaderChanged) -> None:
        """The engine follows another leader, or none."""
        self.led_ns = self.state.now_ns
        self.state.count("mpreg_leader_changes_total", pool=self.pool)

    def undecided(self) -> str:
        """Return why the pool cannot decide, apart from a lack of reachable voters. Empty if it can."""
        if not self.needs_voters():
            return self.trouble() or ""
        return self.awaited() or self._leaderless() or self.engine_failure

    def _leaderless(self) -> str:
        is_new = self.state.now_ns - self.led_ns <= ELECTION_NS
        if is_new or self.consensus.stopped or self.state.id not in self.voters.ids:
            return ""
        if not self.counted():
            return "this node does not know the voters"
        return "its voters have no leader" if getattr(self.consensus.machine.snapshot(), "leader", None) == "" else ""

    def drop_record(self, topic: str, node: NodeId) -> None:
        """Remove a member's item of a topic."""
        self.items.remove(f"{topic}/{node}")
        self.told[topic].pop(node, None)

    def dismiss(self, member: Member) -> None:
        """Have the machines and this pool forget a member that the table has dropped. For the machines, it has left."""
        self.update_machines((structs.replace(member, status="left"),))
        self.forget(member.id)

    def forget(self, node: NodeId) -> None:
        """Remove all state of a reaped member."""
        for topic in (MEMBER, *self.told):
            self.drop_record(topic, node)
        self.unverified.forget(node)
        self._shut_down.discard(node)
        self.refused = {key: words for key, words in self.refused.items() if key[0] != node}

    # this node

    def introduce(self) -> None:
        """Publish this node's current record in the pool."""
        me = self._proofs.sign(self.state.own_record(self.tier))
        self.table.set_own(self.state.now_ns, me)
        self.invalidate_view()
        self.update_machines((me,))
        self.set_voters()
        self.publish(member_item(me, me.id, self.state.wall_ms))

    def say_goodbye(self) -> None:
        """Announce that this node leaves the pool."""
        state = self.state
        me = self._proofs.sign(structs.replace(state.own_record(self.tier), status="left"))
        self.table.set_own(state.now_ns, me)
        self.publish(member_item(me, me.id, state.wall_ms))
        for hosted in self.hosted:
            hosted.call("on_leave")
        self.set_voters()
        staying = sorted(self.table.present(), key=lambda member: (member.tier != self.tier, member.started_ms))
        told = staying[:GOODBYES] + self._leaving()[:GOODBYES]
        state.tell([member.address for member in told], Goodbye(self.pool, me))

    def _leaving(self) -> list[Member]:
        """Return the voters that have left and may still vote. They no longer gossip, and would wait for this node."""
        entries = (self.table.get(node) for node in self.counted() if node != self.state.id)
        left = (entry for entry in entries if entry is not None and entry.member.status == "left")
        return [it.member for it in left if self.state.now_ns - max(it.since_ns, it.heard_ns) < LEAVING_NS]

    def vote_only(self) -> None:
        """Stop all machines but the engine, whose vote the others may still need after this node has left."""
        for hosted in self.hosted:
            if hosted is not self.consensus:
                hosted.stop()

    def may_leave(self) -> bool:
        """False while the pool's engine needs this node's vote."""
        is_alone = all(member.id == self.state.id for member in self.table.present())
        if self.consensus.stopped or is_alone:
            return True
        me = self.table.get(self.state.id)
        assert me is not None
        if self.keeps_vote(me.member) and (self.state.now_ns < me.since_ns + LINGER_NS or not self.has_majority()):
            return False  # another voter may be about to leave, or to return without its state
        return bool(self.consensus.machine.may_leave())
