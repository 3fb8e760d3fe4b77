"""What messages may hold."""

import msgspec
import pytest
from proposals_at_the_bounds import PROPOSALS_AT_THE_BOUNDS

from mpreg_consensus_quorum.messages import VOTERS_KEY, VoterConfig, is_well_formed, voter_config_of
from mpreg_core import Proposal


@pytest.mark.slow
@pytest.mark.parametrize(("found", "fits"), PROPOSALS_AT_THE_BOUNDS)
def test_what_a_proposal_may_be(found: Proposal, fits: bool) -> None:
    assert is_well_formed(found) is fits


def test_only_a_whole_list_of_voters_is_one() -> None:
    def of(value: bytes, key: str = VOTERS_KEY) -> VoterConfig | None:
        return voter_config_of(Proposal("p", key, value, "n0", 0, 1))

    good = VoterConfig(("a", "b"), (1, 2), ("a",))
    assert of(msgspec.msgpack.encode(good)) == good
    assert of(msgspec.msgpack.encode(good), "key") is None
    assert of(msgspec.msgpack.encode(VoterConfig(("a", "b"), (1,), ()))) is None
    assert of(msgspec.msgpack.encode(VoterConfig((), (), ("a",)))) is None
    assert of(b"junk") is None
