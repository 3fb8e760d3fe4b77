"""Long waits that Ctrl-C always ends promptly.

CPython runs a signal's handler between bytecodes. If the signal comes after the last of them and before a blocking
system call, the handler waits until that call returns. So no such call is long.
"""

import errno
import time
from collections.abc import Callable

BLOCK_S_MAX = 0.5


def sleep(duration_s: float) -> None:
    """As `time.sleep`."""
    ends_s = time.monotonic() + duration_s
    while (left_s := ends_s - time.monotonic()) > 0:
        time.sleep(min(left_s, BLOCK_S_MAX))


def reader(read: Callable[[int, float], bytes]) -> Callable[[int, float], bytes]:
    """Wrap `read` of a network stream of httpcore2."""
    from httpcore2 import ReadTimeout

    def read_in_steps(max_bytes: int, timeout: float) -> bytes:
        ends_s = time.monotonic() + timeout
        while True:
            try:
                return read(max_bytes, min(timeout, BLOCK_S_MAX))
            except ReadTimeout as error:
                timeout = ends_s - time.monotonic()
                is_lost = getattr(error.__cause__, "errno", None) == errno.ETIMEDOUT  # by the TCP keepalives
                if is_lost or timeout <= 0:
                    raise

    return read_in_steps
