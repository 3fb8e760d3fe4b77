"""Invariant checkers for a simulated run. They use only the observed history, never a node's internals."""

from collections import Counter
from collections.abc import Sequence

from mpreg_core.limits import HOPS_MAX
from mpreg_node.features.requests.lifecycle.request_state import Outcome
from mpreg_testkit.sim.linearizability import Operation, log, not_linearizable
from mpreg_testkit.sim.observer import Seen

GROWTH_SHARE, GROWTH_OBJECTS = 0.05, 1_500
"""Allowed growth of an idle node, in Python objects: buffers that fill up to their bound."""


def strategies_work(seen: Seen) -> str:
    """No strategy raises or breaks its contract."""
    return f"{seen.broken[0]} ({len(seen.broken)} times in all)" if seen.broken else ""


def whole_again(seen: Seen) -> str:
    """After the faults, every node rejoins and every pool agrees on its members."""
    return "" if seen.healed_s is not None else "the federation did not recover after the faults"


def state_converges(seen: Seen) -> str:
    """Every write converges on every running node."""
    for key in sorted(seen.written):
        values = {repr(value) for value in seen.fleet.values(key).values()}
        if len(values) != 1:
            return f"{key} has the values {sorted(values)} on different nodes"
    return ""


def requests_end_once(seen: Seen) -> str:
    """Every request and proposal ends once, with a result or an error, by its deadline."""
    for asked in seen.asked:
        node = seen.fleet.world.nodes[asked.at]
        if node.life != asked.life:
            continue  # its caller died
        outcome = seen.outcomes.get((asked.at, asked.life, asked.token))
        if outcome is None:
            return f"{asked.what} at {asked.at} has no outcome"
        at_s, _ = outcome
        if at_s > asked.due_s and not seen.is_excused(asked.at, asked.begun_s, at_s):
            return f"{asked.what} at {asked.at} was answered {at_s - asked.due_s:.2f} s too late"
    return ""


def answers_belong(seen: Seen) -> str:
    """Every response matches its request."""
    for asked in seen.asked:
        _, result = seen.outcomes.get((asked.at, asked.life, asked.token), (0.0, None))
        if asked.kind != "request" or not isinstance(result, Outcome) or result.reply.code:
            continue
        if result.reply.payload != asked.subject.encode():
            return f"{asked.what} at {asked.at} was answered with {result.reply.payload!r:.80}"
    return ""


def handled_at_most_once(seen: Seen) -> str:
    """A request that is not idempotent runs at most once."""
    for payload, times in sorted(seen.fleet.handled.items()):
        if times > 1:
            return f"the request {payload.decode()} was handled {times} times"
    return ""


def paths_do_not_loop(seen: Seen) -> str:
    """No request visits a node twice or exceeds the hop limit."""
    for (at, _, _), (_, result) in sorted(seen.outcomes.items(), key=lambda item: item[0]):
        if isinstance(result, Outcome):
            path = result.reply.path
            if len(set(path)) != len(path) or len(path) - 1 > HOPS_MAX:
                return f"a request of {at} went {' > '.join(path)}"
    return ""


def decisions_agree(seen: Seen) -> str:
    """All nodes commit the same value for a key and index."""
    places: dict[tuple[str, int], tuple[str, bytes]] = {}
    values: dict[str, bytes] = {}
    for node, made in seen.decided:
        if made.status != "committed":
            continue
        known = places.setdefault((made.key, made.index), (made.proposal, made.value))
        if made.index and known != (made.proposal, made.value):
            return f"{made.key} at {made.index} was committed twice: {known[0]} and, at {node}, {made.proposal}"
        if values.setdefault(made.proposal, made.value) != made.value:
            return f"proposal {made.proposal} has two values"
    return ""


def decisions_are_linearizable(seen: Seen) -> str:
    """Commits are linearizable."""
    history = []
    for asked in seen.asked:
        if asked.kind == "proposal":
            ended_s, result = seen.outcomes.get((asked.at, asked.life, asked.token), (None, None))
            made = getattr(result, "decided", None)
            index = made.index if made is not None and made.status == "committed" and made.index else None
            history.append(Operation(asked.subject, asked.begun_s, ended_s, ("propose",), index, asked.at))
    places = Counter((each.key, each.result) for each in history if each.result is not None)
    twice = next((place for place, times in sorted(places.items()) if times > 1), None)
    return f"{twice} was given twice" if twice is not None else not_linearizable(history, log, 0)


def pools_decide_again(seen: Seen) -> str:
    """After the faults, pools commit again."""
    for at, status in sorted(seen.last.items()):
        if status != "committed":
            return f"the last proposal of {at} ended as {status}"
    return ""


def nobody_is_wronged(seen: Seen) -> str:
    """No running, reachable node is declared failed."""
    if not seen.accused:
        return ""
    at_s, by, who = seen.accused[0]
    return (
        f"{who} was declared failed by {by} after {at_s:.1f} s, though it was running ({len(seen.accused)} times in "
        "all)"
    )


def the_dead_are_found(seen: Seen) -> str:
    """Every node that stays down is declared failed."""
    return "".join(f"{who} was dead for {down_s:.0f} s and no member detected it" for who, down_s in seen.missed[:1])


def nothing_piles_up(seen: Seen) -> str:
    """An idle node holds no pending requests, unwritten records or queued frames."""
    for name in seen.fleet.alive():
        node = seen.fleet.world.nodes[name]
        held = {
            "requests": len(node.core.requests),
            "unwritten records": len(node.unwritten),
            "frames": len(node.waiting),
        }
        for what, number in held.items():
            if number:
                return f"{name} still holds {number} {what}"
    return ""


def memory_is_bounded(seen: Seen) -> str:
    """An idle node's memory does not grow."""
    for name, (before, after) in sorted(seen.grown.items()):
        if after > before * (1 + GROWTH_SHARE) + GROWTH_OBJECTS:
            return f"{name} grew from {before} objects to {after} while nothing happened"
    return ""


CHECKERS = (
    strategies_work,
    whole_again,
    state_converges,
    requests_end_once,
    answers_belong,
    handled_at_most_once,
    paths_do_not_loop,
    decisions_agree,
    decisions_are_linearizable,
    pools_decide_again,
    nobody_is_wronged,
    the_dead_are_found,
    nothing_piles_up,
    memory_is_bounded,
)
"""Each returns the violation, or an empty string. Its docstring is the invariant that `mpreg simulate` prints.

`strategies_work` comes first, because it often explains the others.
"""


def violations(seen: Seen) -> Sequence[tuple[str, str]]:
    """(checker, what is wrong) for every violated invariant."""
    found = ((checker.__name__, checker(seen)) for checker in CHECKERS)
    return [(name, wrong) for name, wrong in found if wrong]
