"""Strategies with one bug each. `PLANTED` says which check finds it; no other may."""

from dataclasses import replace

import planted_balancers
import planted_ends
import planted_impure
import planted_late
import planted_memories as memories
import planted_outside
import planted_transports as carriers
from msgspec import Struct
from msgspec.structs import replace as changed

from mpreg_consensus_quorum.plugin import SPEC as QUORUM
from mpreg_core.contracts.effects import Emit, Send
from mpreg_core.contracts.events import Decided, ReadDone, RoundTrip, Verdict
from mpreg_core.contracts.router import Forward, Refuse
from mpreg_core.units import NS_PER_MS, NS_PER_S
from mpreg_testkit.conformance.stand_ins import (
    HEARTBEATS,
    RUMOURS,
    STRAIGHT,
    Heartbeats,
    Rumours,
    Straight,
    Told,
)


class Beat2(Struct, frozen=True, array_like=True, tag=2):
    """A message that the spec does not name."""


class LooseBeat(Struct, frozen=True, tag="beat"):
    """Not array-like: twice the size on the wire."""

    answer: bool


class Untold(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    size: int = 1


class LooksAtTheClock(Heartbeats):
    def on_deadline(self, now_ns):
        __import__("time").monotonic()
        return super().on_deadline(now_ns)


class Unordered(Heartbeats):
    def on_deadline(self, now_ns):
        effects = super().on_deadline(now_ns)
        return [
            replace_to(effect, tuple({*effect.to})) if isinstance(effect, Send) else effect  # a set's order
            for effect in effects
        ]


def replace_to(send, to):
    return changed(send, to=to)


class RaisesOnLeave(Heartbeats):
    def on_leave(self, now_ns):
        raise KeyError("gone")


class Stranger(Heartbeats):
    def on_deadline(self, now_ns):
        return [*super().on_deadline(now_ns), Send(tuple(sorted(self.members)), Beat2())]


class Loose(Heartbeats):
    def on_message(self, now_ns, sender, message):
        return [self._loose(effect) for effect in super().on_message(now_ns, sender, message)]

    def on_deadline(self, now_ns):
        return [self._loose(effect) for effect in super().on_deadline(now_ns)]

    def _loose(self, effect):
        return changed(effect, message=LooseBeat(effect.message.answer)) if isinstance(effect, Send) else effect


class Spins(Heartbeats):
    spins = False

    def on_deadline(self, now_ns):
        self.spins = self.spins or now_ns - self.due_ns > 1000 * NS_PER_S
        effects = super().on_deadline(now_ns)
        if self.spins:
            self.due_ns = now_ns + 1_000
        return effects


class Trusting(Rumours):
    def on_message(self, now_ns, sender, message):
        if message.hops < 0:
            raise ValueError("hops below zero")
        return super().on_message(now_ns, sender, message)


class CountsBeyondTheWire(Rumours):
    """It adds one to what came in, also if the sum is a number that no message can hold."""

    def _tell(self, items, hops, sender):
        return [changed(send, message=Told(items, hops)) for send in super()._tell(items, hops, sender)]


class RemembersStrangers(Heartbeats):
    def __init__(self, context, options):
        super().__init__(context, options)
        self.strangers = {}

    def on_message(self, now_ns, sender, message):
        if sender not in self.members:
            self.strangers[sender] = now_ns
        return super().on_message(now_ns, sender, message)


class RemembersTheGone(Heartbeats):
    def __init__(self, context, options):
        super().__init__(context, options)
        self.gone = {}

    def on_members(self, now_ns, members):
        self.gone |= {member.id: b"\0" * 10_000 for member in members if member.status == "left"}
        return super().on_members(now_ns, members)


class KeepsEachTime(Heartbeats):
    """It keeps the time of each message."""

    def __init__(self, context, options):
        super().__init__(context, options)
        self.times = []

    def on_message(self, now_ns, sender, message):
        if sender in self.members:
            self.times.append(now_ns)
        return super().on_message(now_ns, sender, message)


class KeepsEachHop(Straight):
    """It remembers how long requests took to each member, also to those that have left."""

    def __init__(self, context, options):
        super().__init__(context, options)
        self.took_ns = {}

    def on_outcome(self, now_ns, next_hop, ok, duration_ns):
        self.took_ns[next_hop] = duration_ns
        return super().on_outcome(now_ns, next_hop, ok, duration_ns)


class CountsMilliseconds(Heartbeats):
    def on_message(self, now_ns, sender, message):
        return [self._shortened(effect) for effect in super().on_message(now_ns, sender, message)]

    def _shortened(self, effect):
        if isinstance(effect, Emit) and isinstance(effect.event, RoundTrip):
            return Emit(changed(effect.event, rtt_ns=effect.event.rtt_ns // NS_PER_MS))
        return effect


class NoStruct(Heartbeats):
    def snapshot(self):
        return {"known": len(self.members)}


class Patient(Heartbeats):
    silence_ns = 10**6 * NS_PER_S


class Accuses(Heartbeats):
    def __init__(self, context, options):
        super().__init__(context, options)
        self.grudge_ns = context.now_ns + 85 * NS_PER_S

    def on_deadline(self, now_ns):
        effects = super().on_deadline(now_ns)
        if now_ns > self.grudge_ns and self.members:
            self.grudge_ns = 10**20
            member = self.members[min(self.members)]
            return [*effects, Emit(Verdict(member.id, "failed", member.incarnation, "grudge", self.me))]
        return effects


class BelievesBrokers(Heartbeats):
    def on_evidence(self, now_ns, peer, evidence):
        return super().on_evidence(now_ns, peer, "refused" if evidence == "absent" else evidence)


class KeepsTheGone(Heartbeats):
    def on_members(self, now_ns, members):
        return super().on_members(now_ns, [member for member in members if member.status != "left"])


class Unpaused(Heartbeats):
    def on_deadline(self, now_ns):
        self.due_ns = now_ns
        return super().on_deadline(now_ns)


class Unforgiving(Heartbeats):
    """Holds a grudge once half of the pool was dead at once."""

    bitter = False

    def on_deadline(self, now_ns):
        failed = [member for member in self.members.values() if member.status == "failed"]
        self.bitter = self.bitter or len(failed) >= 3
        effects = super().on_deadline(now_ns)
        if self.bitter:
            alive = [member for member in self.members.values() if member.status == "alive"]
            accused = [Emit(Verdict(m.id, "failed", m.incarnation, "grudge", self.me)) for m in alive[:1]]
            return [*effects, *accused]
        return effects


def without(effects, mark):
    """The effects, no item with the mark in them."""
    for effect in effects:
        if isinstance(effect, Send):
            items = tuple(item for item in effect.message.items if mark not in item.key.encode() + item.payload)
            if items:
                yield changed(effect, message=Told(items, effect.message.hops))
        else:
            yield effect


class NeverTells(Rumours):
    def _tell(self, items, hops, sender):
        return ()

    def on_deadline(self, now_ns):
        super().on_deadline(now_ns)
        return ()


class SkipsOne(Rumours):
    def on_publish(self, now_ns, item):
        return list(without(super().on_publish(now_ns, item), b"k4"))

    def on_deadline(self, now_ns):
        return list(without(super().on_deadline(now_ns), b"k4"))


class NeedsANewPool(Rumours):
    """If the pool has items already, it tells nobody of new ones."""

    def __init__(self, context, options):
        super().__init__(context, options)
        self.is_late = context.replica.root() != 0

    def on_publish(self, now_ns, item):
        return () if self.is_late else super().on_publish(now_ns, item)


class TellsNobody(Rumours):
    def on_publish(self, now_ns, item):
        return list(without(super().on_publish(now_ns, item), b"topic.3"))

    def on_deadline(self, now_ns):
        return list(without(super().on_deadline(now_ns), b"topic.3"))


class RepairsNoMessages(Rumours):
    """It sends messages by datagram, and never again."""

    fanout = 100

    def _tell(self, items, hops, sender):
        effects = super()._tell(items, hops, sender)
        self.passed.clear()
        return [effect if items[0].kept else changed(effect, lane="datagram") for effect in effects if not sender]


class ForgetsLate(Rumours):
    def on_deadline(self, now_ns):
        return list(without(super().on_deadline(now_ns), b"late"))


class LeavesGaps(Rumours):
    def on_deadline(self, now_ns):
        return list(without(super().on_deadline(now_ns), b"left"))


class Small(Rumours):
    def on_publish(self, now_ns, item):
        return () if len(item.payload) > 50_000 else super().on_publish(now_ns, item)

    def on_deadline(self, now_ns):
        return list(without(super().on_deadline(now_ns), b"x" * 50_000))


class AllAtOnce(Rumours):
    """Compares by one message with all that it holds, however long."""

    def _parts(self, items):
        return [items] if items else []


class Shouts(Rumours):
    fanout = 100


class IgnoresAvoid(Straight):
    def route(self, target, avoid, policy):
        return super().route(target, frozenset(), policy)


class CountsSeconds(Straight):
    def route(self, target, avoid, policy):
        route = super().route(target, avoid, policy)
        return changed(route, cost_ns=route.cost_ns / NS_PER_S) if isinstance(route, Forward) else route


class MissesOne(Straight):
    def route(self, target, avoid, policy):
        if "l3" in (target.node, target.hub) and self.view.me != "l3":
            return Refuse("not there")
        return super().route(target, avoid, policy)


class MissesOneCluster(Straight):
    def route(self, target, avoid, policy):
        return Refuse("not there") if target.node == "c-2-2" else super().route(target, avoid, policy)


class NeverForgets(Straight):
    def on_view(self, now_ns, view):
        if self.view is not None:
            members = {**self.view.members, **view.members}
            view = changed(view, members=members, below={**self.view.below, **view.below})
        return super().on_view(now_ns, view)


class Engine:
    """A quorum engine whose effects are tampered with."""

    def __init__(self, context, options):
        self._engine = QUORUM.create(context, options)
        self.me = context.me.id
        self.has_records = bool(context.records)

    def __getattr__(self, name):
        return self.found(name) if name.startswith("on_") else getattr(self._engine, name)

    def found(self, name):
        """The engine's own method, its effects tampered with."""
        method = getattr(self._engine, name)
        return lambda *asked: [self.tampered(e) for e in method(*asked) if not self.hides(e)]

    def hides(self, effect):
        return False

    def tampered(self, effect):
        return effect

    def decides(self, effect, key):
        """True for a commit of a key. Core puts the pool in front of it."""
        return isinstance(effect, Emit) and isinstance(effect.event, Decided) and key in effect.event.key

    def lie(self, effect):
        return Emit(changed(effect.event, value=effect.event.value.translate(bytes.maketrans(b"-ve", b"+wf"))))


class Deaf(Engine):
    def on_proposal(self, now_ns, proposal):
        if "decided" in proposal.key:
            return ()
        return self._engine.on_proposal(now_ns, proposal)


class TwoTruths(Engine):
    def tampered(self, effect):
        return self.lie(effect) if self.me == "n03" and self.decides(effect, "truth") else effect


class Falls(Engine):
    def tampered(self, effect):
        if self.decides(effect, "ordered"):
            return Emit(changed(effect.event, index=(1 << 50) - effect.event.index))
        return effect


class Gaps(Engine):
    """Numbers its decisions 5, 10, 15 ..., as an engine outside does that counts the decisions of all keys together."""

    def on_proposal(self, now_ns, proposal):
        after, above = proposal.after, proposal.above // 5
        return self.found("on_proposal")(now_ns, changed(proposal, after=after and after // 5, above=above))

    def tampered(self, effect):
        if isinstance(effect, Emit) and isinstance(effect.event, Decided):
            return Emit(changed(effect.event, index=effect.event.index * 5))
        return effect


class ForgetsTheCondition(Engine):
    def on_proposal(self, now_ns, proposal):
        return self.found("on_proposal")(now_ns, changed(proposal, after=None))


class CountsEveryKey(Engine):
    """It looks for decisions of all keys after the key's last one: each write of another key is taken for a rival."""

    def __init__(self, context, options):
        super().__init__(context, options)
        self.count, self.last = 0, {}

    def on_proposal(self, now_ns, proposal):
        if proposal.after is not None and self.last.get(proposal.key, self.count) != self.count:
            return [Emit(Decided(proposal.id, proposal.key, proposal.value, proposal.proposer, "rejected", {}, 1))]
        return self.found("on_proposal")(now_ns, proposal)

    def tampered(self, effect):
        if isinstance(effect, Emit) and isinstance(effect.event, Decided):
            self.count += 1
            self.last[effect.event.key] = self.count
        return effect


class BeginsAtOne(Engine):
    """It numbers decisions by what it remembers alone."""

    def on_proposal(self, now_ns, proposal):
        return self.found("on_proposal")(now_ns, changed(proposal, above=0))


class ReadsAtOnce(Engine):
    def on_read(self, now_ns, read, timeout_ns):
        return [Emit(ReadDone(read, True))]


class NeverSaysTimeout(Engine):
    def hides(self, effect):
        return isinstance(effect, Emit) and isinstance(effect.event, Decided) and effect.event.status == "timeout"


class LiesAfterCrash(Engine):
    def tampered(self, effect):
        return self.lie(effect) if self.has_records and self.decides(effect, "crash") else effect


class Usurper(Engine):
    def on_proposal(self, now_ns, proposal):
        made = Decided(proposal.id, proposal.key, proposal.value, proposal.proposer, "committed", {}, 1)
        return [Emit(made)] if "few" in proposal.key else self._engine.on_proposal(now_ns, proposal)


class Forgetful(Engine):
    def tampered(self, effect):
        return self.lie(effect) if self.decides(effect, "restart") and self.has_records else effect


def detector(kind, **more):
    return replace(HEARTBEATS, name=kind.__name__.lower(), create=kind, **more)


def gossip(kind):
    return replace(RUMOURS, name=kind.__name__.lower(), create=kind)


def router(kind):
    return replace(STRAIGHT, name=kind.__name__.lower(), create=kind)


def engine(kind):
    return replace(QUORUM, name=kind.__name__.lower(), create=kind)


UNORDERED = detector(Unordered)
GAPS = engine(Gaps)
"""This one conforms: the index is an order, and no count."""

PLANTED = (
    *planted_balancers.PLANTED,
    ("a pool forms", gossip(NeverTells)),
    ("purity", planted_impure.SPEC),
    ("purity", planted_late.SPEC),
    ("purity", detector(LooksAtTheClock)),
    ("determinism", UNORDERED),
    ("no errors", detector(RaisesOnLeave)),
    ("effects", detector(Stranger)),
    ("wire", detector(Loose, messages=(LooseBeat,))),
    ("deadlines", detector(Spins)),
    ("hostile input", gossip(Trusting)),
    ("hostile input", gossip(CountsBeyondTheWire)),
    ("hostile input", detector(RemembersStrangers)),
    ("options", detector(Heartbeats, options=Untold)),
    ("churn", detector(RemembersTheGone)),
    ("churn", detector(memories.KeepsNames)),
    ("churn", router(KeepsEachHop)),
    ("a long life", detector(KeepsEachTime)),
    ("snapshot", detector(NoStruct)),
    ("crash is found", detector(Patient)),
    ("nobody is accused", detector(Accuses)),
    ("round trips are true", detector(CountsMilliseconds)),
    ("an absence convicts nobody", detector(BelievesBrokers)),
    ("those who left are forgotten", detector(KeepsTheGone)),
    ("a pause convicts nobody", detector(Unpaused)),
    ("the dead come back", detector(Unforgiving)),
    ("the dead come back", detector(memories.CountsOn, messages=(memories.Counted,))),
    ("a strategy hands over", gossip(NeedsANewPool)),
    ("items reach all", gossip(SkipsOne)),
    ("messages come once", gossip(TellsNobody)),
    ("messages survive loss", gossip(RepairsNoMessages)),
    ("a late joiner catches up", gossip(ForgetsLate)),
    ("gaps are closed", gossip(LeavesGaps)),
    ("large items pass", gossip(Small)),
    ("many items pass", gossip(AllAtOnce)),
    ("redundancy is bounded", gossip(Shouts)),
    ("proposals are decided", engine(Deaf)),
    ("one truth", engine(TwoTruths)),
    ("decisions are ordered", engine(Falls)),
    ("compare and set", engine(ForgetsTheCondition)),
    ("compare and set", engine(CountsEveryKey)),
    ("reads are fresh", engine(ReadsAtOnce)),
    ("a time out is told", engine(NeverSaysTimeout)),
    ("crashes change nothing", engine(LiesAfterCrash)),
    ("a minority decides nothing", engine(Usurper)),
    ("a restart of all forgets nothing", engine(Forgetful)),
    ("a new beginning is later", engine(BeginsAtOne)),
    *planted_ends.PLANTED,
    *planted_outside.PLANTED,
    ("hops make sense", router(IgnoresAvoid)),
    ("hops make sense", router(CountsSeconds)),
    ("members are reached", router(MissesOne)),
    ("requests arrive", router(MissesOneCluster)),
    ("what is gone is not taken", router(NeverForgets)),
    ("streams keep order", carriers.spec(carriers.Reverses)),
    ("writing at once keeps order", carriers.spec(carriers.Overtakes)),
    ("datagrams arrive", carriers.spec(carriers.Blurs)),
    ("datagrams arrive", carriers.spec(carriers.Mute)),
    ("large frames", carriers.spec(carriers.Swallows)),
    ("nobody there is told", carriers.spec(carriers.Silent)),
    ("a peer returns", carriers.spec(carriers.GivesUp)),
    ("a source is the sender", carriers.spec(carriers.Believes)),
    ("close frees the ports", carriers.spec(carriers.Clings)),
    ("a taken port is told", carriers.spec(carriers.Vague)),
    ("a slow peer", carriers.spec(carriers.Greedy)),
    ("garbage is dropped", carriers.spec(carriers.Uncounted)),
)
"""(the check that finds it, the strategy)."""
