"""Anti-entropy of kept items: two nodes descend their Merkle trees and exchange only what differs.

They compare roots, branches, leaves, and then the (key, stamp) pairs of a leaf (as in Dynamo: DeCandia et al. 2007,
section 4.7). The exchange is stateless, so a lost message only delays repair to the next round. Only the replica knows
which version is newer. The order of stamps just decides who sends first; the receiver of an old version responds with
the newer one. If the versions that differ are so large that they are offered, both sides offer theirs.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from operator import itemgetter

from mpreg_core import DIGEST_FANOUT, Item, NodeId, Replica, Send
from mpreg_gossip_epidemic.codec import split, text_bytes
from mpreg_gossip_epidemic.messages import Branch, Branches, Carried, Leaves, Stamps, Want
from mpreg_gossip_epidemic.recent import hash_of, version_id
from mpreg_gossip_epidemic.repair_limits import PendingRequests, RecentlySent, RepairSender

SCANNED_KEYS_MAX = 20_000
"""Keys looked at in one step; the rest waits for the next round."""

_DIGEST_BYTES = 9
_HEAD_BYTES = 8
_EMPTY = (0,) * DIGEST_FANOUT
_KEY = itemgetter(0)


class AntiEntropy:
    """Both sides of the Merkle tree exchange."""

    def __init__(
        self, replica: Replica, repair_sender: RepairSender, pending: PendingRequests, message_bytes_max: int
    ) -> None:
        self._replica = replica
        self._repair_sender = repair_sender
        self._pending = pending
        self._message_bytes_max = message_bytes_max
        self._sent = RecentlySent()

    def on_root(self, sender: NodeId, root: int) -> list[Send]:
        """Respond with the branch digests if the roots differ."""
        if root == self._replica.root():
            return []
        return [Send((sender,), Branches(tuple(self._replica.branches())))]

    def on_branches(self, now_ns: int, sender: NodeId, message: Branches) -> list[Send]:
        """Respond with the leaf digests of the branches that differ."""
        differing: list[Branch] = []
        for branch, (ours, theirs) in enumerate(zip(self._replica.branches(), message.digests, strict=False)):
            if ours != theirs and self._pending.may_request(now_ns, _branch_id(branch)):
                differing.append(Branch(branch, tuple(self._replica.leaves(branch)) if ours else ()))
        runs = split(differing, _branch_bytes, self._message_bytes_max)
        return [Send((sender,), Leaves(tuple(run)), lane) for run, lane in runs]

    def on_leaves(self, now_ns: int, sender: NodeId, message: Leaves) -> list[Send]:
        """Send the items of leaves that are empty at the sender, and the stamps of other differing leaves."""
        to_send: list[int] = []
        to_compare: list[int] = []
        for part in message.branches:
            theirs = part.digests or _EMPTY
            may_request: bool | None = None
            for leaf, (our, their) in enumerate(zip(self._replica.leaves(part.branch), theirs, strict=False)):
                if our == their:
                    continue
                leaf_index = part.branch * DIGEST_FANOUT + leaf
                if not their:
                    to_send.append(leaf_index)
                elif our:
                    to_compare.append(leaf_index)
                else:
                    if may_request is None:
                        may_request = self._pending.may_request(now_ns, _branch_id(part.branch))
                    if may_request:
                        to_compare.append(leaf_index)
        sends: list[Send] = []
        if to_send:
            sends += self._repair_sender.send(
                now_ns, sender, self._once(now_ns, sender, self._items(map(_KEY, LeafCursor(self._replica, to_send))))
            )
        return sends + self._send_stamps(sender, to_compare)

    def on_stamps(self, now_ns: int, sender: NodeId, message: Stamps) -> list[Send]:
        """Send what the sender lacks in these leaves, and request what this node lacks."""
        theirs = dict(message.entries)
        differing = (it for it in map(self._replica.get, theirs) if it is not None and it.stamp != theirs[it.key])
        yields = partial(_yields, self._repair_sender.offers.are_offered(sender, differing))
        lacking = filter(partial(_goes_first, yields, theirs), LeafCursor(self._replica, message.leaves))
        sends = self._repair_sender.send(now_ns, sender, self._items(map(_KEY, lacking)))
        wanted: list[str] = []
        for key, stamp in theirs.items():
            held = self._replica.get(key)
            if (held is None or yields(held.stamp, stamp)) and self._pending.may_request(
                now_ns, version_id(key, stamp)
            ):
                wanted.append(key)
        runs = split(wanted, _key_bytes, self._message_bytes_max)
        return sends + [Send((sender,), Want(tuple(run)), lane) for run, lane in runs]

    def on_want(self, now_ns: int, sender: NodeId, message: Want) -> list[Send]:
        """Send the requested items."""
        return self._repair_sender.send(now_ns, sender, self._items(dict.fromkeys(message.keys)))

    def on_stale(self, now_ns: int, sender: NodeId, stale: Iterable[Item]) -> list[Send]:
        """Respond to stale repaired items with the local versions.

        The sender may respond in the same way, so a version that is in flight is not sent again.
        """
        differing = [each.key for each in stale if (held := self._replica.get(each.key)) and held.stamp != each.stamp]
        return self._repair_sender.send(now_ns, sender, self._once(now_ns, sender, self._items(differing)))

    def _send_stamps(self, sender: NodeId, leaf_indexes: Iterable[int]) -> list[Send]:
        """The stamps of some leaves, as many leaves as one message (or a few datagrams) can hold."""
        shown: list[tuple[int, tuple[tuple[str, int], ...]]] = []
        left = self._message_bytes_max
        for leaf_index in leaf_indexes:
            entries = tuple(self._replica.stamps(*divmod(leaf_index, DIGEST_FANOUT)).items())
            left -= _leaf_bytes((leaf_index, entries))
            if shown and left < 0:
                break
            shown.append((leaf_index, entries))
        sends = []
        for run, lane in split(shown, _leaf_bytes, self._message_bytes_max):
            leaves = tuple(leaf_index for leaf_index, _ in run)
            sends.append(Send((sender,), Stamps(leaves, tuple(e for _, entries in run for e in entries)), lane))
        return sends

    def _once(self, now_ns: int, to: NodeId, items: Iterable[Carried]) -> Iterator[Carried]:
        """Skip the items already in flight to a member, which may repeat its request before they arrive."""
        return filter(partial(self._is_new_there, now_ns, hash_of(to)), items)

    def _is_new_there(self, now_ns: int, recipient: int, carried: Carried) -> bool:
        return self._sent.add(now_ns, version_id(carried.item.key, carried.item.stamp) ^ recipient)

    def _items(self, keys: Iterable[str]) -> Iterator[Carried]:
        return filter(None, map(self._carried, keys))

    def _carried(self, key: str) -> Carried | None:
        item = self._replica.get(key)
        return Carried(item, 1) if item is not None else None


class LeafCursor(Iterator[tuple[str, int]]):
    """Iterates over the (key, stamp) pairs in some leaves, which may change between two chunks.

    A `Transfer` holds it. It is no generator, because a node that holds one cannot be copied.
    """

    def __init__(self, replica: Replica, leaf_indexes: Iterable[int]) -> None:
        self._replica = replica
        self._leaf_indexes = iter(dict.fromkeys(leaf_indexes))
        self._leaf: Iterator[tuple[str, int]] = iter(())
        self._left = SCANNED_KEYS_MAX

    def __next__(self) -> tuple[str, int]:
        while (pair := next(self._leaf, None)) is None:
            if self._left < 0:
                raise StopIteration
            stamps = tuple(self._replica.stamps(*divmod(next(self._leaf_indexes), DIGEST_FANOUT)).items())
            self._left -= len(stamps)
            self._leaf = iter(stamps)
        return pair


def _yields(is_offered: bool, stamp: int, other: int) -> bool:
    """True if a version is to get the other one. Offers are cheap, so they go both ways."""
    return stamp != other if is_offered else stamp < other


def _goes_first(yields: Callable[[int, int], bool], theirs: Mapping[str, int], ours: tuple[str, int]) -> bool:
    key, stamp = ours
    return yields(theirs.get(key, -1), stamp)


def _branch_id(branch: int) -> int:
    return -1 - branch  # apart from the ids of versions


def _branch_bytes(branch: Branch) -> int:
    return _HEAD_BYTES + _DIGEST_BYTES * len(branch.digests)


def _key_bytes(key: str) -> int:
    return 3 + text_bytes(key)


def _leaf_bytes(leaf: tuple[int, tuple[tuple[str, int], ...]]) -> int:
    return _HEAD_BYTES + sum(_key_bytes(key) + 1 + _DIGEST_BYTES for key, _ in leaf[1])
