"""The states of a call at one of its carriers, and the one table of their transitions.

- `routing`: the carrier looks for a backend.
- `held`: there is no route, but one is expected. A timer begins the next search.
- `queued`: the call waits for a slot of a backend.
- `sent`: an attempt is open, or two if the call is hedged. If the last one fails, `wire/retries.py` says whether
  another search follows.
- `ended`: the call has its one outcome, and holds nothing.

A carrier moves a call with `state = TRANSITIONS[state][event]`. An event that the table lacks is a bug of the carrier,
and raises `KeyError`. So no call ends twice.
"""

from collections.abc import Mapping
from typing import Literal, TypeAlias

CallState: TypeAlias = Literal["routing", "held", "queued", "sent", "ended"]
CallEvent: TypeAlias = Literal["search", "hold", "queue", "send", "end"]

TRANSITIONS: Mapping[CallState, Mapping[CallEvent, CallState]] = {
    "routing": {"hold": "held", "queue": "queued", "send": "sent", "end": "ended"},
    "held": {"search": "routing", "end": "ended"},
    "queued": {"search": "routing", "end": "ended"},
    "sent": {"send": "sent", "search": "routing", "end": "ended"},
    "ended": {},
}
