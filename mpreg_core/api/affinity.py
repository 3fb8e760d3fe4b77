"""The affinity of a request: hashes of its prompt's prefixes, by which a balancer finds the instance that has them."""

import re
from bisect import bisect_right
from collections.abc import Mapping, Sequence
from itertools import chain

from msgspec import Struct

from mpreg_core.errors import InvalidInputError
from mpreg_core.limits import PREFIXES_MAX

HEADER = "mpreg-affinity"
"""The header in which an affinity travels. Over HTTP, it is `X-Mpreg-Affinity`."""

_LENGTHS = tuple(chain((64, 128, 192), (steps << shift for shift in range(6, 22) for steps in (4, 5, 6, 7))))
"""Four for each doubling. So a shared prefix is found to within a fifth, and a long prompt needs few hashes."""

_ENDS_MAX = 6
"""The last messages whose ends have a hash. One of them has ended the conversation's previous request."""

_FORM = re.compile(r"[0-9]{1,12}(?: *, *[0-9]{1,12}=[0-9A-Za-z_-]{1,32})*")


class Affinity(Struct, frozen=True):
    """What a balancer learns of a request's prompt. `str` gives the value of the header `X-Mpreg-Affinity`.

    All callers of a service must use the same unit of cost, such as bytes or tokens, and the same hashes.

    :ivar cost: that of the whole prompt.
    :ivar prefixes: the cost and the hash of some of its prefixes, the shortest first.
    """

    cost: int
    prefixes: tuple[tuple[int, str], ...] = ()

    def __str__(self) -> str:
        return ",".join([str(self.cost), *[f"{cost}={name}" for cost, name in self.prefixes]])

    @staticmethod
    def parse(text: str) -> Affinity:
        """Return the affinity in a header. Raises `InvalidInputError`."""
        if text.count(",") > PREFIXES_MAX:
            raise InvalidInputError(f"affinity: expected at most {PREFIXES_MAX} prefixes, got {text.count(',')}")
        if not _FORM.fullmatch(text):
            expected = "the cost, then the cost and the hash of each prefix, such as `300, 64=9f3a, 256=77ab`"
            raise InvalidInputError(f"affinity: expected {expected}, got {text!r:.80}")
        whole, *words = text.replace(" ", "").replace("=", ",").split(",")
        costs = list(map(int, words[::2]))
        if costs != sorted(set(costs)) or max(costs, default=0) > int(whole):
            raise InvalidInputError(
                f"affinity: expected prefixes whose costs rise to at most {whole}, got {costs!s:.80}"
            )
        return Affinity(int(whole), tuple(zip(costs, words[1::2], strict=True)))


def affinity_of(prompt: str | bytes, ends: Sequence[int] = ()) -> Affinity:
    """Return the affinity of a prompt, for the argument `affinity` of a request. Its cost is its length in bytes.

    :param prompt: the text in the order in which the model reads it.
    :param ends: the offsets in bytes at which its messages end. With them, a short turn after a long shared prefix
        finds its own conversation.
    :returns: the hashes of a few prefixes of growing length.
    :raises InvalidInputError: if it is neither a string nor bytes.

    Example::

        affinity = affinity_of("You are a tea merchant. Which tea goes with fish?")
        assert affinity.cost == 49
    """
    from hashlib import sha256  # few programs need it

    if not isinstance(prompt, str | bytes):
        raise InvalidInputError(f"prompt: expected a string or bytes, got {type(prompt).__name__}; join the messages")
    data = memoryview(prompt.encode(errors="surrogatepass") if isinstance(prompt, str) else prompt)
    digest, prefixes, start = sha256(), [], 0
    marks = {end for end in (*ends[:1], *ends[-_ENDS_MAX:]) if end >= _LENGTHS[0]}
    lengths = _LENGTHS[: min(PREFIXES_MAX - len(marks), bisect_right(_LENGTHS, len(data)))]
    for length in sorted(marks.union(lengths)):
        if length > len(data):
            break
        digest.update(data[start:length])
        prefixes.append((start := length, digest.hexdigest()[:12]))
    return Affinity(len(data), tuple(prefixes))


def with_affinity(headers: Mapping[str, str] | None, affinity: Affinity) -> Mapping[str, str] | None:
    """Return the headers of a request with its affinity. Raises `InvalidInputError`."""
    if not isinstance(headers, Mapping | None):  # they fail when they are encoded
        return headers
    if not isinstance(affinity, Affinity):
        raise InvalidInputError(f"affinity: expected an Affinity, got {type(affinity).__name__}; use `affinity_of`")
    try:
        text = str(affinity)
    except TypeError, ValueError:
        raise InvalidInputError("affinity: expected pairs of a cost and a hash as its prefixes") from None
    Affinity.parse(text)
    return {**(headers or {}), HEADER: text}
