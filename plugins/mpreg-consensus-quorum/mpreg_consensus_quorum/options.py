"""The options of `quorum`. Times are seconds."""

from fractions import Fraction
from typing import Annotated, Literal

from msgspec import Meta, Struct

from mpreg_core import PROPOSALS_MAX


class QuorumOptions(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """How many must agree, and how long to try.

    - `threshold`: the share of the voters that must say yes. It is always more than half, even if you write less.
      0.6 needs 3 of 5 and 5 of 7. With 1, a single dead voter stops all decisions.
    - `proposal_timeout`: how long the engine tries to finish a decision that a dead proposer left half done. A
      proposal brings its own time.
    - `max_proposals`: proposals of this node that may be open at once. Further ones are refused. The node also
      remembers so many that have ended.
    - `retry_interval`: how long to wait for answers before asking again. Each wait is twice as long as the one
      before, up to eight times this. Choose it above the slowest round trip of the pool, with the time of the
      disks.
    - `voters_max`: how many members of a pool vote: those that came first. More voters make decisions slower. If a
      voter leaves, another member takes its place.
    - `voting`: `auto` says yes to every valid proposal at once. `manual` lets the operator of each node vote;
      proposals then need hours, not seconds.
    - `starts_alone`: for the only hub of a test. If true, a node that is alone in a new pool decides at once. By
      default, it waits half a second for other members, because they may have decisions already.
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
