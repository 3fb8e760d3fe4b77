"""What the end of a proxy's attempt says about the instance behind a hub."""

from unittest.mock import Mock

import pytest

from mpreg_node.features.requests.lifecycle.attempt import Attempt
from mpreg_node.features.requests.proxies.attempts import ProxyAttempt


@pytest.mark.parametrize(
    ("is_uploading", "result", "counted"),
    [(True, "abandoned", None), (True, "timeout", "timeout"), (False, "abandoned", "abandoned")],
)
def test_a_caller_that_leaves_during_its_upload_is_no_fault_of_the_instance(is_uploading, result, counted):
    far = Attempt("request", 0, budget_ms=500)
    attempt = ProxyAttempt(Mock(), Attempt("request", 0, to="hub"), None, is_uploading, far, Mock())
    assert attempt.end_far(result, "") == counted
    assert far.budget_ms == (0 if is_uploading else 500)  # the limiter learns nothing from an upload's time
