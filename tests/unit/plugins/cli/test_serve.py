"""`mpreg serve` runs a command for each call, whatever the command does with its standard input."""

import anyio
import pytest

from mpreg_cli.services.serve import command as serve
from mpreg_cli.services.serve.command import _refusal, _run
from mpreg_core.api.messages import Request
from mpreg_core.errors import UnauthenticatedError, UnavailableError

pytestmark = pytest.mark.anyio


@pytest.mark.parametrize(
    ("program", "payload", "answer"),
    [
        (["echo", "now"], "x" * 1_000_000, "now"),  # more than a pipe holds
        (["cat"], {"a": [1]}, {"a": [1]}),
        (["cat"], b"", ""),
        (["wc", "-c"], b"x" * 1_000_000, 1_000_000),
    ],
    ids=["reads nothing", "reads JSON", "reads no bytes", "reads many bytes"],
)
async def test_a_command_reads_as_much_of_the_payload_as_it_likes(program, payload, answer, anyio_backend):
    request = Request("1", "s", payload, "hub", ("hub",))
    with anyio.fail_after(30):
        assert await _run(program, False, anyio.CapacityLimiter(1), request) == answer


class Asked:
    """A client that has lost its hub, and what it hears when it asks."""

    hub = None

    def __init__(self, *errors):
        self.errors = [*errors]

    async def request(self, service, payload, *, timeout):
        raise self.errors.pop(0)


async def test_it_ends_if_no_hub_takes_it_any_more_and_not_if_none_is_there(monkeypatch):
    monkeypatch.setattr(serve, "LOOK_S", 0)
    expired = UnauthenticatedError("the token has expired")
    client = Asked(UnavailableError("no hub answers"), UnavailableError("no hub answers"), expired)
    with anyio.fail_after(10):
        assert await _refusal(client) is expired
