"""Notices: one gossiped record per node, topic and pool, about the node and everything behind it.

A node in two pools includes the notices of each pool in its notice for the other, so they cross the whole tree. It
leaves out the nodes that are in both pools, which publish there themselves (split horizon). Otherwise a notice would
loop for ever.
"""

from collections.abc import Callable, Iterator
from typing import Protocol

from msgspec import Struct, msgpack, structs

from mpreg_core.contracts.gossip import NORMAL, Item
from mpreg_core.contracts.members import incarnation_limit
from mpreg_core.frames.numbers import Natural
from mpreg_core.ids import NodeId
from mpreg_core.limits import CLOCK_AHEAD_MS_MAX
from mpreg_core.names import Name
from mpreg_node.kernel.item_store import make_item
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.topics import OwnRecord, Topic, Version

type Counts = Callable[[PoolStack, NodeId], bool]
"""`is_present` or `is_expected`: which members count."""


class Notice(Struct, frozen=True, array_like=True):
    """Base of all notices. Only `node` writes it. `life` identifies its process run, and `sequence` grows within it.

    The fields that a topic adds have defaults, because the notice of a node that has published nothing is empty.
    """

    node: Name
    life: Natural
    sequence: Natural

    @property
    def version(self) -> Version:
        """Higher is newer."""
        return self.life, self.sequence


class IndexedNotice(Protocol):
    """A notice in the form in which a feature stores it."""

    @property
    def record(self) -> Notice:
        """The notice itself."""


class Notices[NoticeT: Notice, HeldT: IndexedNotice]:
    """The notices of one topic. `hold` indexes an incoming notice, and `changed` is called after each change."""

    def __init__(
        self,
        state: NodeState,
        topic: str,
        kind: type[NoticeT],
        hold: Callable[[NoticeT], HeldT],
        changed: Callable[[], object],
    ) -> None:
        self._state = state
        self._topic = topic
        self._kind = kind
        self._hold = hold
        self._changed = changed
        self._decode = msgpack.Decoder(kind).decode
        self._run = state.settings.started_ms
        self._sequence = 0
        own = OwnRecord(
            lambda item: self._read(item).version, lambda stack: self._published_in(stack).version, self._refute
        )
        self.items = {topic: Topic(self._on_notice, lambda stack, item: self._is_news(stack, self._read(item)), own)}

    def of(self, stack: PoolStack) -> dict[NodeId, HeldT]:
        """Return the notices of a pool's members."""
        return stack.told[self._topic]

    def beyond(self, stack: PoolStack, counts: Counts) -> Iterator[HeldT]:
        """Yield the notices to relay into a pool: those of the members of this node's other pools that `counts`
        selects.

        Verified members come first. The others may not exist.
        """
        for other in self._state.lowest_first():
            told = [(other.unverified.is_known(node), node, held) for node, held in self.of(other).items()]
            for _, node, held in sorted(told, key=lambda each: (not each[0], each[1])):
                if other is not stack and counts(other, node) and stack.table.get(node) is None:
                    yield held

    def tell(self, stack: PoolStack, compose: Callable[[NodeId, int, int], NoticeT]) -> None:
        """Publish this node's notice if it changed. `compose` builds it from a node, a process run and a sequence."""
        told = self._published_in(stack)
        notice = compose(self._state.id, self._run, told.sequence)
        if notice != told:
            self._sequence += 1
            notice = structs.replace(notice, sequence=self._sequence)
            stack.publish(notice_item(self._topic, notice, self._state.wall_ms))

    def on_member(self, stack: PoolStack, node: NodeId, started_ms: int) -> bool:
        """Drop the notice of a member that has restarted. Return True if there was one."""
        held = self.of(stack).get(node)
        if held is None or (held.record.life >= started_ms and self._is_possible(held.record)):
            return False
        stack.items.remove(f"{self._topic}/{node}")
        del self.of(stack)[node]
        return True

    def _published_in(self, stack: PoolStack) -> NoticeT:
        """Return this node's newest notice in a pool, or an empty one."""
        held = stack.items.get(f"{self._topic}/{self._state.id}")
        return self._decode(held.payload) if held is not None else self._kind(self._state.id, self._run, 0)

    def _on_notice(self, stack: PoolStack, item: Item) -> None:
        """Store a member's notice. Raises one of `UNREADABLE` for an invalid one."""
        notice = self._read(item)
        if self._is_news(stack, notice):
            stack.items.put(item)
            self.of(stack)[notice.node] = self._hold(notice)
            self._changed()

    def _read(self, item: Item) -> NoticeT:
        notice = self._decode(item.payload)
        if item.key != f"{self._topic}/{notice.node}":
            raise ValueError("a notice under another key")
        if not self._is_possible(notice):
            self._state.exceeded("CLOCK_AHEAD_MS_MAX")
            raise ValueError(f"a notice from a future process run: {notice.life}")
        return notice

    def _is_possible(self, notice: Notice) -> bool:
        """False for a process run in the future, unless its member started with a wrong clock."""
        if notice.life <= incarnation_limit(self._state.wall_ms + CLOCK_AHEAD_MS_MAX):
            return True
        member = self._state.member(notice.node)
        return member is not None and 0 <= notice.life - member.started_ms <= CLOCK_AHEAD_MS_MAX

    def _is_news(self, stack: PoolStack, notice: NoticeT) -> bool:
        """True if a notice is newer than the stored one, and not of an earlier process run of its member."""
        member = stack.table.member(notice.node)
        if member is not None and notice.life < member.started_ms:
            return False
        held = self.of(stack).get(notice.node)
        return held is None or notice.version > held.record.version or not self._is_possible(held.record)

    def _refute(self, stack: PoolStack, false: Version) -> None:
        """Refute a notice that was written in this node's name, by moving to a higher process run."""
        stack.items.put(notice_item(self._topic, self._kind(self._state.id, *false), self._state.wall_ms))
        self._run = max(self._run, false[0] + 1)
        self._changed()


def notice_item(topic: str, notice: Notice, born_ms: int) -> Item:
    """A notice as an item of gossip."""
    return make_item(f"{topic}/{notice.node}", msgpack.encode(notice), notice.node, born_ms, NORMAL)


def is_present(stack: PoolStack, node: NodeId) -> bool:
    member = stack.table.member(node)
    return member is not None and member.status in ("alive", "suspect")


def is_expected(stack: PoolStack, node: NodeId) -> bool:
    """True for a present member, and for a failed hub: the nodes below it may be alive, and return with it."""
    member = stack.table.member(node)
    return member is not None and (is_present(stack, node) or (member.status == "failed" and member.tier != "cluster"))
