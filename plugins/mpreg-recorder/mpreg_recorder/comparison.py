"""Compares the recorded failure detector's verdicts with those of another detector in a model (`pool_model.py`)."""

from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from itertools import pairwise
from typing import Any

from msgspec import Struct, to_builtins

from mpreg_core import InvalidInputError, Member, NodeId, PoolId
from mpreg_node.kernel.bindings import Chosen, part_of
from mpreg_recorder.pool_model import PoolModel
from mpreg_recorder.reachability import Accusation, Reachability, Silence
from mpreg_recorder.serialization import installed

MEMBERS_MAX = 100
"""Size limit of a model. Of a larger pool, it has the silent and accused members first, then some others."""

MOMENT_NS = 1_000_000_000
"""A joining node runs its own strategy until it learns that of the pool. That takes less time than this."""

CLOCK = slice(11, 23)
"""The time of day in an ISO timestamp."""

FAMILY_NAMES = ("membership", "failure_detector")

REFUSED = {
    "gossip": "a recording lacks the messages that another gossip strategy would have sent",
    "consensus": "a recording lacks the votes that another engine would have needed",
    "routing": "a recording lacks the advertisements that another router would have received",
    "transport": "a recording is taken above the transport",
}
"""Family -> why its strategies cannot be compared."""


class MemberOutcome(Struct, frozen=True):
    """One member: when it was silent, and when it was accused by the recorded detector and by the other one."""

    member: NodeId
    silences: Sequence[Silence]
    recorded: Sequence[Accusation]
    tried: Sequence[Accusation]


class Comparison(Struct, frozen=True):
    """The result for one pool. `was` and `name` are the two strategies. `members` has the silent or accused ones.

    If the pool changed its strategy, `was` names all of them, and `swaps` has when each later one began. `pauses` are
    those of the recorded node's own process.
    """

    pool: PoolId
    was: str
    swaps: Sequence[tuple[int, str]]
    name: str
    options: Any
    members: Sequence[MemberOutcome]
    pauses: Sequence[Silence]


def detector_of(spec: str) -> str:
    """Return the name in `membership=NAME`. Raises `InvalidInputError` for another family, or no strategy."""
    family, _, name = spec.partition("=")
    if family in REFUSED:
        raise InvalidInputError(f"{REFUSED[family]}; try it with `mpreg strategy swap --shadow`", where="--plugins")
    if family not in FAMILY_NAMES or not name:
        raise InvalidInputError(f"expected membership=NAME, got {spec!r}", where="--plugins")
    installed().find("failure_detector", name)
    return name


def compare(core: Any, reachability: Reachability, name: str) -> Iterator[Comparison]:
    """Yield a comparison for each pool of a replayed node. Raises `PluginError` if there is no such strategy."""
    found = installed().find("failure_detector", name)
    me, silences = core.state.id, reachability.silences
    known = {**silences, me: reachability.pauses}
    for stack in reachability.stacks.values():
        active = _active(reachability.detectors[stack.pool], reachability.now_ns)
        options = options_of(found.spec, active[-1][1].options)
        model = PoolModel(part_of(Chosen(found.spec, options, str(found.found))), stack, known)
        recorded = reachability.accusations[stack.pool]
        moves = reachability.moves[stack.pool]
        model.run(_sample(moves, {me, *silences, *(each.member for each in recorded)}), reachability.now_ns)
        of_old, of_new = _by_member(recorded), _by_member(model.accusations)
        members = [
            MemberOutcome(node, known.get(node, ()), of_old.get(node, ()), of_new.get(node, ()))
            for node in sorted({member.id for _, member in moves if member.status != "left"})
            if node in of_old or node in of_new or silences.get(node)
        ]
        names = [(at_ns, part.strategy) for at_ns, part in active]
        was = " and ".join(dict.fromkeys(strategy for _, strategy in names))
        yield Comparison(stack.pool, was, names[1:], name, options, members, reachability.pauses)


def _active(detectors: Sequence[tuple[int, Any]], until_ns: int) -> Sequence[tuple[int, Any]]:
    """Return the strategies that were active for at least `MOMENT_NS`."""
    found: list[tuple[int, Any]] = []
    changes: list[tuple[int, Any]] = [*detectors, (until_ns, None)]
    for (at_ns, part), (end_ns, _) in pairwise(changes):
        if end_ns - at_ns >= MOMENT_NS and (not found or found[-1][1].strategy != part.strategy):
            found.append((at_ns, part))
    return found or detectors[-1:]


def options_of(spec: Any, given: Struct | None) -> Any:
    """Return the options of a strategy, with the recorded detector's values for those that both have."""
    ours = spec.options.__struct_fields__
    return spec.options(**{key: getattr(given, key) for key in given.__struct_fields__ if key in ours} if given else {})


def _sample(moves: Sequence[tuple[int, Member]], wanted: set[NodeId]) -> Sequence[tuple[int, Member]]:
    ids = sorted({member.id for _, member in moves}, key=lambda node: (node not in wanted, node))[:MEMBERS_MAX]
    return [move for move in moves if move[1].id in {*ids}]


def _by_member(accusations: Sequence[Accusation]) -> dict[NodeId, list[Accusation]]:
    found = defaultdict(list)
    for each in accusations:
        found[each.member].append(each)
    return dict(found)


def as_json(comparison: Comparison, time: Callable[[int], str]) -> dict[str, Any]:
    """Convert a comparison to plain data. `time` formats a time of the input log."""

    def silent(silences: Sequence[Silence]) -> list[dict[str, Any]]:
        return [
            {
                "begun": time(silence.begun_ns),
                "ended": None if silence.ended_ns is None else time(silence.ended_ns),
                "restarted": silence.restarted,
            }
            for silence in silences
        ]

    def formatted(accusations: Sequence[Accusation]) -> list[dict[str, str]]:
        return [{"at": time(each.at_ns), "status": each.status} for each in accusations]

    return {
        "pool": comparison.pool,
        "was": comparison.was,
        "swaps": [{"at": time(at_ns), "strategy": strategy} for at_ns, strategy in comparison.swaps],
        "name": comparison.name,
        "options": to_builtins(comparison.options),
        "pauses": silent(comparison.pauses),
        "members": [
            {
                "member": each.member,
                "silences": silent(each.silences),
                "recorded": formatted(each.recorded),
                "tried": formatted(each.tried),
            }
            for each in comparison.members
        ],
    }


def lines_of(found: dict[str, Any]) -> Iterator[str]:
    """Format the result of `as_json` as text, with times of day."""
    yield f"{found['pool']}: {found['was']} as recorded, and {found['name']} in a model"
    for swap in found["swaps"]:
        yield f"  {swap['strategy']} was active from {swap['at'][CLOCK]} on"
    for pause in found["pauses"]:
        yield f"  the node itself was paused from {pause['begun'][CLOCK]} to {pause['ended'][CLOCK]}"
    for each in found["members"]:
        yield f"  {each['member']}"
        for silence in each["silences"]:
            yield f"    did not respond from {silence['begun'][CLOCK]} {_end_of(silence)}"
        if not each["silences"]:
            yield "    answered all the time"
        for name, formatted in ((found["was"], each["recorded"]), (found["name"], each["tried"])):
            words = ", ".join(f"{accusation['status']} at {accusation['at'][CLOCK]}" for accusation in formatted)
            yield f"    {name}: {words or 'nothing'}"
    if not found["members"]:
        yield "  all members answered all the time, and neither detector suspected one"


def _end_of(silence: dict[str, Any]) -> str:
    if silence["ended"] is None:
        return "to the end of the recording"
    truth = "it was restarted" if silence["restarted"] else "it had not failed"
    return f"to {silence['ended'][CLOCK]}: {truth}"
