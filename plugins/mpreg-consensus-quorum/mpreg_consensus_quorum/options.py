"""The options of `quorum`. Times are seconds."""

from fractions import Fraction
from typing import Annotated, Literal

from msgspec import Meta, Struct

from mpreg_core import PROPOSALS_MAX


class QuorumOptions(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Quorum size, voters and timeouts.

    - `threshold`: the quorum, as a fraction of the voters. It is always a majority, even if you set less. 0.6 needs 3
      of 5 and 5 of 7. With 1, a single failed voter blocks all commits.
    - `proposal_timeout`: how long the engine tries to complete a round that a failed proposer left unfinished. A
      proposal has its own timeout.
    - `max_proposals`: proposals of this node that may be in flight. Further writes wait for room. The node also
      retains this many finished ones.
    - `retry_interval`: the first retransmission timeout. It doubles with each retry, up to eight times this. Set it
      above the pool's slowest round trip plus the disk sync time. If the pool becomes slower, the timeouts follow.
    - `voters_max`: how many members of a pool vote: the first to join, as far as their failure domains allow. More
      voters make commits slower. If a voter leaves, or has been dead for a minute, another member replaces it.
    - `voting`: `auto` accepts every valid proposal immediately. `manual` lets the operator of each node vote; proposals
      then need timeouts of hours, not seconds, and a dead voter is not replaced.
    - `starts_alone`: for a single hub in a test. If true, a node that is alone in a new pool bootstraps immediately. By
      default, it waits half a second for other members, because they may already have commits.
    """

    threshold: Annotated[float, Meta(gt=0, le=1)] = 0.6
    proposal_timeout: Annotated[float, Meta(gt=0, le=86_400)] = 10.0
    max_proposals: Annotated[int, Meta(ge=1, le=PROPOSALS_MAX)] = 100
    voters_max: Annotated[int, Meta(ge=1, le=99)] = 15
    retry_interval: Annotated[float, Meta(ge=0.01, le=60)] = 0.5
    voting: Literal["auto", "manual"] = "auto"
    starts_alone: bool = False


def votes_needed(voters: int, threshold: float) -> int:
    """Yes votes that decide among `voters`: the threshold's share, rounded up, and always more than half.

    Counted exactly: the threshold is the decimal number that was written, not its binary neighbour.
    """
    share = Fraction(str(threshold))
    return max(-(-share.numerator * voters // share.denominator), voters // 2 + 1)
