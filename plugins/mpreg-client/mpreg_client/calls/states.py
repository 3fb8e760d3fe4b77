"""The states of a call at one of its carriers, and the one table of their transitions.

- `routing`: the carrier looks for a backend.
- `held`: there is no route, but one is expected. A timer begins the next search.
- `queued`: the call waits for a slot of a backend.
- `sent`: an attempt is open, or two if the call is hedged. If the last one fails, `wire/retries.py` says whether
  another search follows.
- `open`: the instance has accepted the call, and parts may pass. The deadline no longer ends it. No item has passed, so
  a failure may still lead to another search.
- `streaming`: the call is committed to its instance, as in gRPC: an item has passed, or it is too late for a retry.
- `ended`: the call has its one outcome, and holds nothing.

A unary call goes from `sent` to `ended`. A call holds its place at the backend from `sent` on.

A carrier moves a call with `state = TRANSITIONS[state][event]`. An event that the table lacks is a bug of the carrier,
and raises `KeyError`. So no call ends twice.
"""

from collections.abc import Mapping
from typing import Literal

type CallState = Literal["routing", "held", "queued", "sent", "open", "streaming", "ended"]
type CallEvent = Literal["search", "hold", "queue", "send", "accept", "commit", "end"]

TRANSITIONS: Mapping[CallState, Mapping[CallEvent, CallState]] = {
    "routing": {"hold": "held", "queue": "queued", "send": "sent", "end": "ended"},
    "held": {"search": "routing", "end": "ended"},
    "queued": {"search": "routing", "end": "ended"},
    "sent": {"send": "sent", "accept": "open", "search": "routing", "end": "ended"},
    "open": {"commit": "streaming", "search": "routing", "end": "ended"},
    "streaming": {"end": "ended"},
    "ended": {},
}
