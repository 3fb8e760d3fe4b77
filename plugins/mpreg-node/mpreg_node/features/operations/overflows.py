"""Findings about bounds of the `limits` modules that cannot be refused at a call, because no caller waits.

Whoever drops something for such a bound calls `NodeState.exceeded`. One rule reports the counters that rose lately, and
the tables that are full now. Another one reports the nodes that do not fit into a hub's summary.
"""

from collections.abc import Iterator
from typing import NamedTuple

from mpreg_core import MEMBERS_PER_POOL_MAX, NS_PER_S
from mpreg_node.features.operations.finding import Finding, listed
from mpreg_node.features.operations.kinds import finding_of
from mpreg_node.kernel.hierarchy.admission import children
from mpreg_node.kernel.state import NodeState
from mpreg_node.wire.hub_summary import listed_nodes, nodes_below

COUNTER = "mpreg_limit_exceeded_total"

LATELY_NS = 300 * NS_PER_S
"""Time that a finding stays after the last drop."""

LOST = {
    "BREAKDOWN_BYTES_MAX": "a service has too many instances to tell apart, so a key may reach several of them",
    "CLOCK_AHEAD_MS_MAX": "records that are dated over a day ahead were ignored",
    "CUSTODY_BYTES_MAX": "at-least-once messages for failed hubs or absent workers were dropped to make room",
    "CUSTODY_MESSAGES_MAX": "at-least-once messages for failed hubs or absent workers were dropped to make room",
    "EVENTS_PER_STEP_MAX": "events between strategies were dropped",
    "EVENT_QUEUE_MAX": "messages or events were dropped for a listener that reads too slowly",
    "FRAME_BYTES_MAX": "frames were too large to send",
    "ITEM_BYTES_MAX": "records or merged values were too large to replicate",
    "LOST_INSTANCES_MAX": "services that have lost their last instance are no longer reported",
    "MEMBERS_PER_POOL_MAX": "a pool is at its limit of members or hubs",
    "OUTBOX_BYTES_MAX": "frames were dropped for a slow peer",
    "OUTBOX_PARTS_BYTES_MAX": "parts of streams or bodies were dropped for a slow peer, and are sent again",
    "OUTBOX_PEERS_MAX": "frames were dropped because too many peers had queued frames",
    "QUESTIONS_MAX": "requests to the external consensus engine were dropped",
    "RECENT_BYTES_MAX": "subscribers that moved here may have missed recent messages",
    "RECENT_MESSAGES_MAX": "subscribers that moved here may have missed recent messages",
    "STATE_BYTES_MAX": "writes of other nodes were dropped because the store is full",
    "STATE_KEYS_MAX": "new keys of other nodes are dropped because the store is full",
    "SUBSCRIPTIONS_MAX": "subscriptions were refused, perhaps those that a client renewed after it moved here",
    "UNCLAIMED_S_MAX": "at-least-once messages that a leaf took without its hub found no subscriber",
    "UNHEARD_BYTES_MAX": "records of members that never contacted this node were ignored",
    "UNHEARD_HUBS_BYTES_MAX": "summaries of hubs of other pools were ignored",
    "UNREAD_S_MAX": "subscriptions were ended because they read nothing for a minute with a full backlog",
    "WIRING_ROUNDS_MAX": "events between strategies were dropped",
}
"""Name of a bound -> description of the loss when it is exceeded."""


class Overflow(NamedTuple):
    """The drops for one bound without a pause of `LATELY_NS`: how many, when the first was seen, and the last."""

    drops: int
    since_ms: int
    last_ns: int


class Overflows:
    """`_totals` are the counters at the last look. `_slow_client` is the client that last reported drops, and when."""

    def __init__(self, state: NodeState) -> None:
        self._state = state
        self._totals: dict[str, int] = {}
        self._recent: dict[str, Overflow] = {}
        self._slow_client = ("", 0)

    def on_client_drops(self, client: str, count: int) -> None:
        """A client of this hub dropped messages that its program read too slowly."""
        self._state.exceeded("EVENT_QUEUE_MAX", count)
        self._slow_client = client, self._state.now_ns

    def found(self) -> Iterator[Finding]:
        """The findings of this node about itself."""
        yield from self._exceeded()
        yield from _unlisted(self._state)

    def _exceeded(self) -> Iterator[Finding]:
        state = self._state
        self._look()
        texts = dict.fromkeys(_full(state), "")
        texts |= {limit: f", {each.drops} times" for limit, each in self._recent.items()}
        client, reported_ns = self._slow_client
        if client and state.now_ns - reported_ns < LATELY_NS and "EVENT_QUEUE_MAX" in texts:
            texts["EVENT_QUEUE_MAX"] += f", last at client {client}"
        if texts:
            what = "; ".join(f"{LOST.get(limit, 'data was dropped')} ({limit}{more})" for limit, more in texts.items())
            since_ms = min((each.since_ms for each in self._recent.values()), default=state.wall_ms)
            yield finding_of("limit_exceeded", state.id, since_ms, why=what)

    def _look(self) -> None:
        state = self._state
        self._recent = {limit: each for limit, each in self._recent.items() if state.now_ns - each.last_ns < LATELY_NS}
        totals = {labels[0][1]: total for (name, labels), total in state.counters.items() if name == COUNTER}
        for limit, total in totals.items():
            if more := total - self._totals.get(limit, 0):
                held = self._recent.get(limit, Overflow(0, state.wall_ms, 0))
                self._recent[limit] = Overflow(held.drops + more, held.since_ms, state.now_ns)
        self._totals = totals


def _full(state: NodeState) -> Iterator[str]:
    """The bounds of the tables that take nothing new. Members that are gone make room, so they do not count."""
    for stack in state.lowest_first():
        is_crowded = len(stack.table) >= MEMBERS_PER_POOL_MAX and len(stack.table.present()) >= MEMBERS_PER_POOL_MAX
        if is_crowded or len(stack.summaries) >= MEMBERS_PER_POOL_MAX:
            yield "MEMBERS_PER_POOL_MAX"


def _unlisted(state: NodeState) -> Iterator[Finding]:
    """A hub's summary names as many of the nodes below it as it has room for."""
    lower, upper = state.stack_of(state.lower), state.upper_stack()
    if lower is None or upper is None:
        return
    present, _ = nodes_below(hub for hub in lower.summaries.values() if hub.tier != state.settings.tier)
    present.update(member.id for member in children(state))
    limit = len(listed_nodes(sorted(present)))
    if rest := sorted(present)[limit:]:
        yield finding_of("unlisted_nodes", state.id, state.wall_ms, count=len(present), limit=limit, names=listed(rest))
