"""Anti-entropy of messages: members exchange the ids of recent messages, and pull the ones they missed."""

from collections.abc import Iterable, Iterator

from mpreg_core import NodeId, Send
from mpreg_gossip_epidemic.codec import DATAGRAM_BUDGET, split
from mpreg_gossip_epidemic.messages import Carried, Digest, Ids, Pull
from mpreg_gossip_epidemic.recent import Recent, Seen
from mpreg_gossip_epidemic.repair_limits import PendingRequests, RepairSender

SEND_AT_ONCE_MAX = 8
"""Up to this many messages that a peer seems to lack are sent. More are offered: it may have expired them."""

_ID_BYTES = 9


class MessageRepair:
    """Both sides of the exchange."""

    def __init__(
        self, recent: Recent, seen: Seen, repair_sender: RepairSender, pending: PendingRequests, message_bytes_max: int
    ) -> None:
        self._recent = recent
        self._seen = seen
        self._repair_sender = repair_sender
        self._pending = pending
        self._message_bytes_max = message_bytes_max

    def on_digest(self, now_ns: int, sender: NodeId, message: Digest) -> list[Send]:
        """Respond with the ids in the slices that differ."""
        seconds = self._recent.differing(now_ns, message.slices)
        if not seconds:
            return []
        ids = tuple(self._recent.ids(seconds))
        few = _ID_BYTES * (len(ids) + len(seconds)) <= DATAGRAM_BUDGET
        return [Send((sender,), Ids(seconds, ids), "datagram" if few else "stream")]

    def on_ids(self, now_ns: int, sender: NodeId, message: Ids) -> list[Send]:
        """Pull unseen messages, and send or offer those that the sender seems to lack."""
        sends: list[Send] = []
        missed = [id_ for id_ in message.ids if id_ not in self._seen and self._pending.may_request(now_ns, id_)]
        for run, lane in split(missed, lambda _: _ID_BYTES, self._message_bytes_max):
            sends.append(Send((sender,), Pull(tuple(run)), lane))
        theirs = set(message.ids)
        ours = [id_ for id_ in self._recent.ids(message.seconds) if id_ not in theirs]
        if len(ours) > SEND_AT_ONCE_MAX:
            for run, lane in split(ours, lambda _: _ID_BYTES, self._message_bytes_max):
                sends.append(Send((sender,), Ids((), tuple(run)), lane))
        elif ours:
            sends += self._repair_sender.send(now_ns, sender, self._found(ours))
        return sends

    def on_pull(self, now_ns: int, sender: NodeId, message: Pull) -> list[Send]:
        """Send the requested messages that are still held."""
        return self._repair_sender.send(now_ns, sender, self._found(dict.fromkeys(message.ids)))

    def _found(self, ids: Iterable[int]) -> Iterator[Carried]:
        return filter(None, map(self._recent.find, ids))
