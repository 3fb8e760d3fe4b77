"""Trust rules for second-hand member records. Any member of a pool can forge one.

A record that would harm a present member is not enough by itself:

- **Failed**: the member is only suspected. If it does not refute that within `HEARD_OUT_NS`, a failure report counts.
  Each node's detector also finds out by itself.
- **Draining or left**: only the member can prove this. Its records carry a secret that is hashed twice. To drain, it
  reveals the secret hashed once, and to leave, the secret itself. This is Lamport's one-time password (CACM 24, 1981),
  a hash chain with two uses.
- **Another address or tier**: the node queries the member at its old address (`features/identity/id_conflicts.py`).

A record of a member that has already failed or left harms nobody, so it counts as it is.
"""

from collections.abc import Callable
from hashlib import blake2b

from msgspec import structs

from mpreg_core.api.members import Status
from mpreg_core.contracts.members import Member
from mpreg_core.units import NS_PER_S

PROOF_BYTES = 16

SHOWN_NS = 5 * NS_PER_S
"""Time after which a new hash chain is trusted. If it was forged, the member has refuted it by then."""

HEARD_OUT_NS = NS_PER_S
"""Time that a suspect has to refute, before a second-hand failure report counts."""


def hashed(proof: bytes) -> bytes:
    """Return the next link of a hash chain."""
    return blake2b(proof, digest_size=PROOF_BYTES).digest()


def place_of(member: Member) -> tuple[object, ...]:
    """Return the fields that are fixed for a process run, unless a standby hub takes over."""
    return member.address, member.tier, member.region, member.home, member.stands_by_for


def is_elsewhere(new: Member, held: Member) -> bool:
    """True if a record gives a member another place, or other protocols, than it had."""
    return place_of(new) != place_of(held) or new.speaks != held.speaks


class ProofChain:
    """This node's hash chain in one pool, which proves that it drains or leaves. `draw` generates a secret."""

    def __init__(self, draw: Callable[[int], bytes]) -> None:
        self._draw = draw
        self._secret = draw(PROOF_BYTES)
        self._has_drained = False

    def sign(self, me: Member) -> Member:
        """This node's record with its proof."""
        if self._has_drained and not me.draining:  # resumed: the revealed link is spent
            self._secret = self._draw(PROOF_BYTES)
        self._has_drained = me.draining
        proof = self._secret
        if me.status != "left":
            proof = hashed(proof) if me.draining else hashed(hashed(proof))
        return structs.replace(me, proof=proof)


class ProofVerifier:
    """Verifier of a member's hash chain.

    The anchor `_anchor` is the last link that has stood for `SHOWN_NS`, or that an older anchor verified.
    """

    __slots__ = ("_anchor", "_shown", "_since_ns")

    def __init__(self, now_ns: int = 0, shown: bytes = b"") -> None:
        self._anchor = self._shown = shown
        self._since_ns = now_ns

    def opens(self, now_ns: int, proof: bytes) -> bool:
        """True if the proof hashes to the anchor in one or two steps, or if there is no anchor."""
        if now_ns - self._since_ns >= SHOWN_NS:
            self._anchor = self._shown
        once = hashed(proof)
        return not self._anchor or self._anchor in (once, hashed(once))

    def show(self, now_ns: int, proof: bytes) -> None:
        """Note the proof in the member's current record."""
        if proof != self._shown:
            if self.opens(now_ns, proof):
                self._anchor = proof
            self._shown, self._since_ns = proof, now_ns


def as_believed(now_ns: int, new: Member, held: Member, since_ns: int, lock: ProofVerifier) -> Member | None:
    """Return the trusted part of a second-hand record of a present member, or None if the member must confirm it.

    `since_ns` is when the member got its current status.
    """
    is_proven = lock.opens(now_ns, new.proof)
    if new.status == "left" and is_proven:
        return new
    if is_elsewhere(new, held):
        return None
    is_heard_out = held.status == "suspect" and now_ns - since_ns >= HEARD_OUT_NS
    status: Status = new.status
    if status != "alive" and not is_heard_out:
        status = "suspect"
    draining = new.draining and (held.draining or is_proven)
    return structs.replace(new, status=status, draining=draining, proof=new.proof or held.proof)
