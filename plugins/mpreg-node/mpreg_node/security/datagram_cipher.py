"""AEAD for datagrams: without a key of the federation, nobody can read, forge or replay one.

Each process run of a sender begins a session with a random number. The session key is derived from the federation's key
and this number, so a counter is a safe AES-GCM nonce. A replay window rejects duplicates (RFC 4303, 3.4.3).

A receiver that does not know a session drops the datagram and sends a challenge. The response repeats the challenge's
proof and carries the dropped frame. So old datagrams cannot be replayed to a node that has restarted.
"""

import os
from collections import deque
from collections.abc import Callable, Sequence
from functools import lru_cache
from hashlib import blake2b
from typing import Any, NamedTuple

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from mpreg_core.limits import WIRE_VERSION
from mpreg_core.names import PLANES, Plane

SEALED_USES_MAX = 1 << 32
"""Datagrams under one key of a session; then the next session begins."""

SEALED_SESSIONS_MAX = 16_384
"""Senders whose datagrams a node can open at once."""

FRAME, CHALLENGE, RESPONSE = 1, 2, 3
"""The first byte. A plain frame begins with another one: it is a list in msgpack."""

_KINDS = (b"\x01", b"\x02", b"\x03")

NUMBER, COUNT = slice(1, 9), slice(9, 15)
"""Offsets of the session number and the sequence number in a datagram."""

HEAD_BYTES, PROOF_BYTES = 15, 8

RECENT, RECENT_LARGE, LARGE_BYTES = 64, 4, 64 * 1024
"""How many recent frames are kept to answer a challenge, and how many of them may be large, as those over a relay."""

CIPHERS_MAX = 64
"""Unknown sessions whose ciphers are cached."""

UNKNOWN_SESSIONS_MAX = 32
"""Datagrams of unknown sessions that `screen` tries to decrypt in one batch."""

REPLAY_WINDOW = 256
"""Size of the replay window: how far a datagram may be behind the newest one of its session."""


class Opened(NamedTuple):
    """Result of `open`: frames for the node, challenges and responses for the sender, and drop counts by reason."""

    frames: list[bytes]
    answers: list[bytes]
    dropped: dict[str, int]

    def drop(self, reason: str) -> None:
        self.dropped[reason] = self.dropped.get(reason, 0) + 1


def cipher_of(key: bytes, number: bytes) -> AESGCM:
    """The cipher of a session."""
    return AESGCM(blake2b(number, key=key, digest_size=32, person=b"mpreg datagram").digest())


class PeerSession:
    """Receive state of one sender's session: its cipher and its replay window."""

    __slots__ = ("_newest", "_seen", "cipher")

    def __init__(self, cipher: AESGCM, count: int) -> None:
        """All counts up to `count` are treated as seen."""
        self.cipher = cipher
        self._newest, self._seen = count, (1 << REPLAY_WINDOW) - 1

    def accept(self, count: int) -> bool:
        """Mark a count as seen. Return False for a replay, or a count that is older than the window."""
        ahead = count - self._newest
        if ahead > 0:
            self._newest = count
            self._seen = (self._seen << min(ahead, REPLAY_WINDOW) | 1) & ((1 << REPLAY_WINDOW) - 1)
            return True
        bit = 1 << -ahead
        if -ahead >= REPLAY_WINDOW or self._seen & bit:
            return False
        self._seen |= bit
        return True


class DatagramCipher:
    """Encrypts a node's datagrams under the first key, and decrypts datagrams under any of the keys.

    With `optional` it also accepts plaintext, for the rollout of keys.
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
        self._associated_data = {plane: f"{federation}\0{plane}\0{WIRE_VERSION}".encode() for plane in PLANES}
        self._random = random
        self._secret = random(32)
        self._keys = keys
        self._known: dict[tuple[bytes, Plane], PeerSession] = {}  # each plane has its own order
        self._challenged: dict[bytes, None] = {}  # numbers of sessions that were asked for a proof
        # A flood often reuses a few session numbers, and deriving a cipher costs more than trying it.
        self._ciphers_of = lru_cache(CIPHERS_MAX)(lambda number: tuple(cipher_of(key, number) for key in keys))
        self._begin()

    def _begin(self) -> None:
        self._number, self._count = self._random(8), 0
        self._own = cipher_of(self._keys[0], self._number)
        self._recent: dict[bytes, bytes] = {}
        self._large: deque[bytes] = deque()  # keys of `_recent`

    def seal(self, plane: Plane, frame: bytes) -> bytes:
        """The datagram that carries a frame to one receiver."""
        datagram = self._seal(FRAME, plane, frame)
        if len(self._recent) >= RECENT:
            del self._recent[next(iter(self._recent))]
        self._recent[datagram[COUNT]] = frame
        if len(frame) > LARGE_BYTES:
            self._large.append(datagram[COUNT])
            if len(self._large) > RECENT_LARGE:
                self._recent.pop(self._large.popleft(), None)
        return datagram

    def _seal(self, kind: int, plane: Plane, content: bytes) -> bytes:
        if self._count >= SEALED_USES_MAX:
            self._begin()
        self._count += 1
        head = bytes((kind,)) + self._number + self._count.to_bytes(6, "big")
        return head + self._own.encrypt(head[-12:], content, head + self._associated_data[plane])

    def open(self, plane: Plane, datagrams: Sequence[bytes]) -> Opened:
        """Open what came from one sender."""
        opened = Opened([], [], {})
        for datagram in datagrams:
            if datagram[0] in (FRAME, CHALLENGE, RESPONSE):
                self._open(plane, datagram, opened)
            elif self.optional:
                opened.frames.append(datagram)
            else:
                opened.drop("unsealed")
        return opened

    def screen[DatagramT: tuple[bytes, Any]](self, plane: Plane, datagrams: Sequence[DatagramT]) -> list[DatagramT]:
        """Filter the forged datagrams out of a large batch. `open` detects replays later.

        Only the first `UNKNOWN_SESSIONS_MAX` of unknown sessions are tried, because a flood may invent a session for
        each.
        """
        kept, unknown, known = [], 0, self._known
        for each in datagrams:
            datagram = each[0]
            if datagram[:1] not in _KINDS:
                if self.optional or not datagram:
                    kept.append(each)
                continue
            number = datagram[NUMBER]
            if (number, plane) not in known and number not in self._challenged:
                unknown += 1
                if unknown > UNKNOWN_SESSIONS_MAX:
                    continue
            if self._decrypt(plane, datagram, self._ciphers(plane, number)) is not None:
                kept.append(each)
        return kept

    def _ciphers(self, plane: Plane, number: bytes) -> Sequence[AESGCM]:
        known = self._known.get((number, plane))
        return (known.cipher,) if known is not None else self._ciphers_of(number)

    def _open(self, plane: Plane, datagram: bytes, opened: Opened) -> None:
        kind, number, count = datagram[0], datagram[NUMBER], datagram[COUNT]
        if number == self._number:  # this node's own datagram, reflected
            opened.drop("own_id")
            return
        known = self._known.get((number, plane))
        found = self._decrypt(plane, datagram, self._ciphers(plane, number))
        if found is None:
            opened.drop("forged")
            return
        cipher, content = found
        if known is not None and not known.accept(int.from_bytes(count, "big")):
            opened.drop("repeated")
        elif kind == CHALLENGE:
            proof, asked, missed = content[:8], content[8:16], content[16:]
            if asked == self._number:
                opened.answers.append(self._seal(RESPONSE, plane, proof + self._recent.pop(missed, b"")))
        elif kind == RESPONSE and content[:PROOF_BYTES] != self._proof(number):
            opened.drop("repeated")
        elif kind == RESPONSE:
            if known is None:
                self._add_session((number, plane), PeerSession(cipher, int.from_bytes(count, "big")))
            if content[PROOF_BYTES:]:
                opened.frames.append(content[PROOF_BYTES:])
        elif known is not None:
            opened.frames.append(content)
        else:
            self._expect(number)
            opened.answers.append(self._seal(CHALLENGE, plane, self._proof(number) + number + count))

    def _expect(self, number: bytes) -> None:
        """Remember a challenged session, so that `screen` lets its response through."""
        if len(self._challenged) >= CIPHERS_MAX:
            del self._challenged[next(iter(self._challenged))]
        self._challenged[number] = None

    def _decrypt(self, plane: Plane, datagram: bytes, ciphers: Sequence[AESGCM]) -> tuple[AESGCM, bytes] | None:
        head = datagram[:HEAD_BYTES]
        for cipher in ciphers:
            try:
                return cipher, cipher.decrypt(head[-12:], datagram[HEAD_BYTES:], head + self._associated_data[plane])
            except InvalidTag, ValueError:  # ValueError: it is too short
                continue
        return None

    def _proof(self, number: bytes) -> bytes:
        """Return the challenge for a session. Only this process run can compute it."""
        return blake2b(number, key=self._secret, digest_size=PROOF_BYTES).digest()

    def _add_session(self, sender: tuple[bytes, Plane], session: PeerSession) -> None:
        if len(self._known) >= SEALED_SESSIONS_MAX:  # the oldest one proves itself again
            del self._known[next(iter(self._known))]
        self._known[sender] = session
