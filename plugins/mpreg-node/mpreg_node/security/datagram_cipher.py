"""Sealed datagrams: without a key of the federation, nobody can read, forge or repeat one.

Each life of a sender is a session with a random number. The session's key comes from the federation's key and this
number, so a counter is enough as AES-GCM's nonce. A window refuses what came before (RFC 4303, 3.4.3).

If a receiver does not know a session, it drops the datagram and asks the sender for it again. The question has a proof
that the answer must repeat. So nobody can make a node that has restarted believe what was sent before.
"""

import os
from collections.abc import Callable, Sequence
from functools import lru_cache
from hashlib import blake2b
from typing import Any, NamedTuple, TypeVar

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from mpreg_core.limits import WIRE_VERSION
from mpreg_core.names import PLANES, Plane

DatagramT = TypeVar("DatagramT", bound=tuple[bytes, Any])
"""A datagram, and who sent it."""

SEALED_USES_MAX = 1 << 32
"""Datagrams under one key of a session; then the next session begins."""

SEALED_SESSIONS_MAX = 16_384
"""Senders whose datagrams a node can open at once."""

FRAME, QUESTION, ANSWER = 1, 2, 3
"""The first byte. A plain frame begins with another one: it is a list in msgpack."""

_KINDS = (b"\x01", b"\x02", b"\x03")

NUMBER, COUNT = slice(1, 9), slice(9, 15)
"""Where the session's number and the datagram's count are."""

HEAD_BYTES, PROOF_BYTES = 15, 8

RECENT, RECENT_BYTES_MAX = 64, 64 * 1024
"""So many of the last frames can be asked for again, if they are not larger."""

CIPHERS_MAX = 64
"""Of so many sessions that are not known, the ciphers are kept."""

STRANGERS_MAX = 32
"""In a crowd, so many datagrams of sessions that are not known are looked at in one turn."""

WINDOW = 256
"""A datagram may be so many behind the newest one of its session."""


class Opened(NamedTuple):
    """What came of datagrams: frames for the node, answers for the sender, and why others were dropped."""

    frames: list[bytes]
    answers: list[bytes]
    dropped: dict[str, int]

    def drop(self, reason: str) -> None:
        self.dropped[reason] = self.dropped.get(reason, 0) + 1


def cipher_of(key: bytes, number: bytes) -> AESGCM:
    """The cipher of a session."""
    return AESGCM(blake2b(number, key=key, digest_size=32, person=b"mpreg datagram").digest())


class Session:
    """One life of a sender, as those know it who have the federation's key."""

    __slots__ = ("_newest", "_seen", "cipher")

    def __init__(self, cipher: AESGCM, count: int) -> None:
        """Nothing up to this count is news."""
        self.cipher = cipher
        self._newest, self._seen = count, (1 << WINDOW) - 1

    def is_news(self, count: int) -> bool:
        """False if a datagram with this count came before, or may have."""
        ahead = count - self._newest
        if ahead > 0:
            self._newest = count
            self._seen = (self._seen << min(ahead, WINDOW) | 1) & ((1 << WINDOW) - 1)
            return True
        bit = 1 << -ahead
        if -ahead >= WINDOW or self._seen & bit:
            return False
        self._seen |= bit
        return True


class Seals:
    """Seals the datagrams of one node under the first key, and opens those that are sealed under any of them.

    `optional` is for the time in which the nodes get their keys: it takes plain datagrams, too.
    """

    def __init__(
        self,
        keys: Sequence[bytes],
        federation: str,
        *,
        optional: bool = False,
        random: Callable[[int], bytes] = os.urandom,
    ) -> None:
        self.optional = optional
        self._about = {plane: f"{federation}\0{plane}\0{WIRE_VERSION}".encode() for plane in PLANES}
        self._random = random
        self._secret = random(32)
        self._keys = keys
        self._known: dict[tuple[bytes, Plane], Session] = {}  # each plane has its own order
        self._genuine: dict[bytes, None] = {}  # numbers of sessions that were asked for a proof
        # A flood repeats what it has heard, or makes up a few numbers: to make ciphers takes longer than to try them.
        self._ciphers_of = lru_cache(CIPHERS_MAX)(lambda number: tuple(cipher_of(key, number) for key in keys))
        self._begin()

    def _begin(self) -> None:
        self._number, self._count = self._random(8), 0
        self._own = cipher_of(self._keys[0], self._number)
        self._recent: dict[bytes, bytes] = {}

    def seal(self, plane: Plane, frame: bytes) -> bytes:
        """The datagram that carries a frame to one receiver."""
        datagram = self._seal(FRAME, plane, frame)
        if len(self._recent) >= RECENT:
            del self._recent[next(iter(self._recent))]
        self._recent[datagram[COUNT]] = frame if len(frame) <= RECENT_BYTES_MAX else b""
        return datagram

    def _seal(self, kind: int, plane: Plane, content: bytes) -> bytes:
        if self._count >= SEALED_USES_MAX:
            self._begin()
        self._count += 1
        head = bytes((kind,)) + self._number + self._count.to_bytes(6, "big")
        return head + self._own.encrypt(head[-12:], content, head + self._about[plane])

    def open(self, plane: Plane, datagrams: Sequence[bytes]) -> Opened:
        """Open what came from one sender."""
        opened = Opened([], [], {})
        for datagram in datagrams:
            if datagram[0] in (FRAME, QUESTION, ANSWER):
                self._open(plane, datagram, opened)
            elif self.optional:
                opened.frames.append(datagram)
            else:
                opened.drop("unsealed")
        return opened

    def screen(self, plane: Plane, datagrams: Sequence[DatagramT]) -> list[DatagramT]:
        """A crowd of datagrams, each with its sender, without the forged ones. `open` finds out which came before.

        Of sessions that are not known, only the first `STRANGERS_MAX` are looked at: a flood may make up one for each.
        """
        kept, strangers, known = [], 0, self._known
        for each in datagrams:
            datagram = each[0]
            if datagram[:1] not in _KINDS:
                if self.optional or not datagram:
                    kept.append(each)
                continue
            number = datagram[NUMBER]
            if (number, plane) not in known and number not in self._genuine:
                strangers += 1
                if strangers > STRANGERS_MAX:
                    continue
            if self._read(plane, datagram, self._ciphers(plane, number)) is not None:
                kept.append(each)
        return kept

    def _ciphers(self, plane: Plane, number: bytes) -> Sequence[AESGCM]:
        known = self._known.get((number, plane))
        return (known.cipher,) if known is not None else self._ciphers_of(number)

    def _open(self, plane: Plane, datagram: bytes, opened: Opened) -> None:
        kind, number, count = datagram[0], datagram[NUMBER], datagram[COUNT]
        if number == self._number:  # somebody sends back what this node has sent
            opened.drop("own_id")
            return
        known = self._known.get((number, plane))
        found = self._read(plane, datagram, self._ciphers(plane, number))
        if found is None:
            opened.drop("forged")
            return
        cipher, content = found
        if known is not None and not known.is_news(int.from_bytes(count, "big")):
            opened.drop("repeated")
        elif kind == QUESTION:
            proof, asked, missed = content[:8], content[8:16], content[16:]
            if asked == self._number:
                opened.answers.append(self._seal(ANSWER, plane, proof + self._recent.pop(missed, b"")))
        elif kind == ANSWER and content[:PROOF_BYTES] != self._proof(number):
            opened.drop("repeated")
        elif kind == ANSWER:
            if known is None:
                self._meet((number, plane), Session(cipher, int.from_bytes(count, "big")))
            if content[PROOF_BYTES:]:
                opened.frames.append(content[PROOF_BYTES:])
        elif known is not None:
            opened.frames.append(content)
        else:
            self._expect(number)
            opened.answers.append(self._seal(QUESTION, plane, self._proof(number) + number + count))

    def _expect(self, number: bytes) -> None:
        """Somebody with a key began a session of this number, and is asked for a proof: let the answer in."""
        if len(self._genuine) >= CIPHERS_MAX:
            del self._genuine[next(iter(self._genuine))]
        self._genuine[number] = None

    def _read(self, plane: Plane, datagram: bytes, ciphers: Sequence[AESGCM]) -> tuple[AESGCM, bytes] | None:
        head = datagram[:HEAD_BYTES]
        for cipher in ciphers:
            try:
                return cipher, cipher.decrypt(head[-12:], datagram[HEAD_BYTES:], head + self._about[plane])
            except (InvalidTag, ValueError):  # ValueError: it is too short
                continue
        return None

    def _proof(self, number: bytes) -> bytes:
        """What a sender can only know if it has heard from this node in its present life."""
        return blake2b(number, key=self._secret, digest_size=PROOF_BYTES).digest()

    def _meet(self, sender: tuple[bytes, Plane], session: Session) -> None:
        if len(self._known) >= SEALED_SESSIONS_MAX:  # the oldest one proves itself again
            del self._known[next(iter(self._known))]
        self._known[sender] = session
