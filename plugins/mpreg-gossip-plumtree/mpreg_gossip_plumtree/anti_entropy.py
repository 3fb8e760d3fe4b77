"""Anti-entropy: a node compares digests with a random member, to repair what the tree did not deliver."""

from collections.abc import Iterable, Sequence

from mpreg_core import DIGEST_FANOUT, NS_PER_MS, Effect, Item, NodeId, Replica, Send
from mpreg_core.toolbox import Fetch, ItemFetcher, ItemOffers
from mpreg_gossip_plumtree.messages import PARTS_MAX, Carried, Digest, DigestMismatch, Gossip, Graft, Stamps
from mpreg_gossip_plumtree.recent import Recent, digest, version_id

REPAIR_BYTES_MAX = 256 * 1024
STAMPS_MAX = 4 * PARTS_MAX
STAMPS_BYTES_MAX = 512 * 1024
STAMP_NS = NS_PER_MS // 2
"""Time for each stamp of a list to cross a thin link. No other list is sent meanwhile, unless a reply comes."""

_ITEM_OVERHEAD = 48
_STAMP_OVERHEAD = 12
_LEAF_STEP = 21  # about a third of the leaves, and odd, so that each of them comes first at some time


class AntiEntropy:
    """Both sides of the exchange. Each response depends only on what the responder holds now."""

    def __init__(
        self, replica: Replica, recent: Recent, offers: ItemOffers, fetcher: ItemFetcher, message_bytes_max: int
    ) -> None:
        self._offers = offers
        self._fetcher = fetcher
        self._replica = replica
        self._recent = recent
        self._message_bytes_max = message_bytes_max
        self._turns = self._listed_until_ns = 0

    def digest(self) -> Digest:
        """Return this node's digest."""
        since_ms, until_ms = self._recent.window()
        return Digest(self._replica.root(), since_ms, until_ms, digest(self._recent.messages(since_ms, until_ms)))

    def on_digest(self, now_ns: int, sender: NodeId, theirs: Digest) -> list[Effect]:
        """Respond with `DigestMismatch` if the digests differ."""
        ids = self._recent.messages(theirs.since_ms, theirs.until_ms)
        roots_differ = theirs.root != self._replica.root() and self._fetcher.may_compare(now_ns)
        if not roots_differ and digest(ids) == theirs.messages:
            return []
        branches = tuple(self._replica.branches()) if roots_differ else ()
        return [Send((sender,), DigestMismatch(branches, tuple(ids)), "stream")]

    def on_digest_mismatch(self, now_ns: int, sender: NodeId, theirs: DigestMismatch) -> list[Effect]:
        """Send the messages that the peer lacks, request those missing here, and send differing stamps."""
        since_ms, until_ms = self._recent.window()
        known = set(theirs.ids)
        ours = [id_ for id_ in self._recent.messages(since_ms, until_ms) if id_ not in known]
        effects = self.send_repair(
            now_ns, sender, (carried for id_ in ours if (carried := self._recent.get(id_)) is not None)
        )
        lacking = tuple(id_ for id_ in theirs.ids if id_ not in self._recent)
        if lacking:
            effects.append(Send((sender,), Graft(lacking), "stream"))
        branches = tuple(self._replica.branches())
        wrong = [at for at, (our, their) in enumerate(zip(branches, theirs.branches, strict=False)) if our != their]
        if wrong and theirs.branches.count(0) > branches.count(0):  # the peer's list of stamps is the shorter one
            effects.append(Send((sender,), DigestMismatch(branches, (*theirs.ids, *ours)[:PARTS_MAX]), "stream"))
        elif wrong and now_ns >= self._listed_until_ns and self._fetcher.may_compare(now_ns):
            # One message may not hold them all. So each comparison begins elsewhere.
            self._turns += 1
            rounds, turn = divmod(self._turns, len(wrong))
            wrong = [*wrong[turn:], *wrong[:turn]]
            first_leaf = rounds * _LEAF_STEP % DIGEST_FANOUT
            stamps = self._stamps(wrong, first_leaf)
            self._listed_until_ns = now_ns + len(stamps) * STAMP_NS
            effects.append(Send((sender,), Stamps(tuple(wrong), stamps, first_leaf=first_leaf), "stream"))
        return effects

    def on_stamps(self, now_ns: int, sender: NodeId, theirs: Stamps) -> list[Effect]:
        """Send the items that differ, and respond once with the stamps that let the peer do the same."""
        if theirs.answer:
            self._listed_until_ns = 0
        ours = self._stamps(theirs.branches, theirs.first_leaf)
        keys = [key for key, stamp in ours.items() if theirs.stamps.get(key) != stamp]
        items = (item for key in (keys if theirs.branches else theirs.stamps) if (item := self._replica.get(key)))
        effects = self.send_repair(now_ns, sender, (Carried(item, 1) for item in items))
        wanted = {key: ours.get(key, 0) for key, stamp in theirs.stamps.items() if ours.get(key) != stamp}
        if wanted and not theirs.answer:
            is_shorter = len(wanted) < len(ours)
            answer = Stamps((), wanted, True) if is_shorter else Stamps(theirs.branches, ours, True, theirs.first_leaf)
            effects.append(Send((sender,), answer, "stream"))
        return effects

    def send_repair(self, now_ns: int, to: NodeId, items: Iterable[Carried]) -> list[Effect]:
        """Offer items for repair, or send up to `REPAIR_BYTES_MAX`; what is left is found by the next comparison."""
        items = list(items)
        if self._offers.are_offered(to, found := [carried.item for carried in items]):
            return [*self._offers.offer(now_ns, to, found)]
        chosen: list[Carried] = []
        room = REPAIR_BYTES_MAX
        for carried in items:
            room -= _size(carried.item)
            if chosen and (room < 0 or len(chosen) >= PARTS_MAX):
                break
            chosen.append(carried)
        return self._repairs(to, chosen)

    def on_fetch(self, sender: NodeId, fetch: Fetch) -> list[Effect]:
        """Send the requested items."""
        items, end = self._offers.on_fetch(sender, fetch, self._find_message)
        return [*self._repairs(sender, [Carried(item, 1) for item in items]), end]

    def _find_message(self, key: str, stamp: int) -> Item | None:
        carried = self._recent.get(version_id(key, stamp))
        return None if carried is None else carried.item

    def _repairs(self, to: NodeId, items: Sequence[Carried]) -> list[Effect]:
        return [Send((to,), Gossip(tuple(run), True), "stream") for run in runs(items, self._message_bytes_max)]

    def _stamps(self, branches: Iterable[int], first_leaf: int) -> dict[str, int]:
        """Return one message's worth of the stamps in these branches, starting at a leaf and wrapping around."""
        found: dict[str, int] = {}
        room = STAMPS_BYTES_MAX
        for branch in dict.fromkeys(branches):
            for step in range(DIGEST_FANOUT):
                for key, stamp in self._replica.stamps(branch, (first_leaf + step) % DIGEST_FANOUT).items():
                    room -= _STAMP_OVERHEAD + len(key.encode())
                    if room < 0 or len(found) == STAMPS_MAX:
                        return found
                    found[key] = stamp
        return found


def runs(items: Sequence[Carried], bytes_max: int) -> list[list[Carried]]:
    """Split items, in order, into messages of at most `bytes_max`. A larger item goes alone."""
    made: list[list[Carried]] = []
    room = 0
    for carried in items:
        size = _size(carried.item)
        if size > room or len(made[-1]) >= PARTS_MAX:
            made.append([])
            room = bytes_max
        made[-1].append(carried)
        room -= size
    return made


def _size(item: Item) -> int:
    return _ITEM_OVERHEAD + len(item.payload) + len((item.key + item.origin).encode())
