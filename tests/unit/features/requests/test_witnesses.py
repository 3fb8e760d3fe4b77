"""How many replies of other backends it takes to blame the one that fails a caller."""

import pytest

from mpreg_node.features.requests.health.outliers import CLEAN_RUN, WITNESSED, CallerFailures, Evidence


class Backend:
    def __init__(self, *, is_ejected=False):
        self.is_ejected = is_ejected


@pytest.mark.parametrize(
    ("witness", "is_ejected", "is_outlier"),
    [
        (Evidence(good=WITNESSED, run=WITNESSED), False, True),
        (Evidence(good=WITNESSED - 1, run=WITNESSED - 1), False, False),
        (Evidence(good=WITNESSED, run=WITNESSED), True, False),
        (Evidence(good=CLEAN_RUN, bad=CLEAN_RUN, run=CLEAN_RUN), False, True),
        (Evidence(good=CLEAN_RUN, bad=CLEAN_RUN, run=CLEAN_RUN - 1), False, False),
    ],
    ids=["enough", "too few", "ejected", "recovered", "failed lately"],
)
def test_a_backend_is_an_outlier_once_a_faultless_witness_has_answered_enough(witness, is_ejected, is_outlier):
    failing = Backend()
    failures = CallerFailures(0, False, {failing: Evidence(bad=1), Backend(is_ejected=is_ejected): witness})
    assert failures.is_outlier(failing, 0) == is_outlier
