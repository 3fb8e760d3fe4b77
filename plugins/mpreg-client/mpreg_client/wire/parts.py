"""What hubs know about the parts of a call. Their content is for the two ends alone (`mpreg_client/parts`)."""

from mpreg_client.wire.outcomes import Ending
from mpreg_core.names import BODY, PARTS

GO_AWAY = b""
"""The payload of a part that says that its path will end, as in HTTP/2. The caller resumes the call on another."""

INTERRUPTED = Ending("mpreg.interrupted", True, "the path of the call has ended")
"""The end of one path of a call, which is not its outcome. No program sees it. `where` is the lost node, if any."""

KEEPALIVE_S = 10.0
"""An end that has heard nothing for so long sends a probe, which the other end answers."""

PATH_IDLE_S = 25.0
"""A node interrupts a call whose instance has been silent for so long."""

IDLE_S = 30.0
"""An instance aborts a call whose caller has been silent for so long, or whose body has made no progress."""


def service_of(name: str) -> str:
    """Return the service that a program has called, from the name under which its call was opened or resumed."""
    if name.startswith(PARTS):
        return name.removeprefix(PARTS).partition(".")[2] or name
    return name.removeprefix(BODY)
