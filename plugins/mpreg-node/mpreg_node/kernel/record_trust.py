"""How much a record counts that came from others than its member. Any member of a pool can write one.

What would take something from a member that is here needs more than a record:

- **It failed**: it is suspected. If it does not refute this for `HEARD_OUT_NS`, others may say that it failed. The
  detector of each node finds out, too.
- **It drains, or it left**: only the member can prove this. Its records show a number that is hashed twice. When it
  drains, it shows the number hashed once, and when it leaves, the number itself. This is Lamport's one-time password
  (CACM 24, 1981), with two uses.
- **It is at another place, or of another tier**: the node asks the member where it was (`features/twins.py`).

A true record of a member that is gone takes nothing, so it counts as it is.
"""

from collections.abc import Callable
from hashlib import blake2b

from msgspec import structs

from mpreg_core.api.members import Status
from mpreg_core.contracts.members import Member
from mpreg_core.units import NS_PER_S

PROOF_BYTES = 16

SHOWN_NS = 5 * NS_PER_S
"""A new number counts after this time. If another node made it up, the member has shown its own again by then."""

HEARD_OUT_NS = NS_PER_S
"""How long a suspect has to refute before others are believed that it failed."""


def hashed(proof: bytes) -> bytes:
    """What a proof is checked against."""
    return blake2b(proof, digest_size=PROOF_BYTES).digest()


def place_of(member: Member) -> tuple[object, ...]:
    """What a process keeps for its life, unless it stands in for a hub."""
    return member.address, member.tier, member.region, member.home, member.stands_by_for


def is_elsewhere(new: Member, held: Member) -> bool:
    """True if a record gives a member another place, or other protocols, than it had."""
    return place_of(new) != place_of(held) or new.speaks != held.speaks


class ProofChain:
    """What a node shows in one pool, to prove that it drains or leaves there. `draw` makes a secret number."""

    def __init__(self, draw: Callable[[int], bytes]) -> None:
        self._draw = draw
        self._secret = draw(PROOF_BYTES)
        self._has_drained = False

    def sign(self, me: Member) -> Member:
        """This node's record with its proof."""
        if self._has_drained and not me.draining:  # it works again, and all have seen the number
            self._secret = self._draw(PROOF_BYTES)
        self._has_drained = me.draining
        proof = self._secret
        if me.status != "left":
            proof = hashed(proof) if me.draining else hashed(hashed(proof))
        return structs.replace(me, proof=proof)


class ProofVerifier:
    """What opens the records of a member: the last proof that has stood for `SHOWN_NS`, or that an older one opened."""

    __slots__ = ("_lock", "_shown", "_since_ns")

    def __init__(self, now_ns: int = 0, shown: bytes = b"") -> None:
        self._lock = self._shown = shown
        self._since_ns = now_ns

    def opens(self, now_ns: int, proof: bytes) -> bool:
        """True if only the member can have shown this proof. Without a lock, there is nothing to prove."""
        if now_ns - self._since_ns >= SHOWN_NS:
            self._lock = self._shown
        once = hashed(proof)
        return not self._lock or self._lock in (once, hashed(once))

    def show(self, now_ns: int, proof: bytes) -> None:
        """The member's record has this proof now."""
        if proof != self._shown:
            if self.opens(now_ns, proof):
                self._lock = proof
            self._shown, self._since_ns = proof, now_ns


def as_believed(now_ns: int, new: Member, held: Member, since_ns: int, lock: ProofVerifier) -> Member | None:
    """What counts of a record from others about a member that is here, and has its status since then.

    None if the member has to be asked.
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
