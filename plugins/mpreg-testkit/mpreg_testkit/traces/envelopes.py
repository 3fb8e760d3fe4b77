"""What nodes and balancers see of a request of a trace."""

from typing import NamedTuple

from mpreg_client.wire.selectors import Selector, selector_of
from mpreg_core import Principal, affinity_of
from mpreg_core.api.affinity import with_affinity
from mpreg_core.api.headers import encode_headers
from mpreg_testkit.traces.model import Request

SERVICE = "traced"

BLOCK_BYTES = 64
"""A block stands for so much text of a prompt. That is the shortest prefix that an affinity has."""


class Envelope(NamedTuple):
    """`headers` include the affinity of the prompt, which has `size` bytes."""

    identity: Principal | None
    headers: bytes
    selector: Selector | None
    size: int


def envelope_of(request: Request) -> Envelope:
    """Raises `InvalidInputError` for headers or tags that no request can have."""
    prompt = b"".join(b"%0*d" % (BLOCK_BYTES, it) for it in request.prefixes)
    headers = dict(request.headers)
    return Envelope(
        Principal(request.caller) if request.caller else None,
        encode_headers(with_affinity(headers, affinity_of(prompt)) if prompt else headers),
        selector_of(dict(request.tags), request.key or None, None),
        len(prompt),
    )
