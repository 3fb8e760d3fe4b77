"""Compares a shadow strategy with the active one, at one member."""

from collections.abc import Iterator

from msgspec import Struct

from mpreg_core import NodeId, PoolId, Route, Target, seconds
from mpreg_node.features.swap.reconciler import FamilyState
from mpreg_node.features.swap.record import Change
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.strategy_runner import StrategyRunner


class CompareCall(Struct, frozen=True):
    """Ask a member about the shadow in a pool."""

    pool: PoolId


class Compared(Struct, frozen=True):
    """In `seconds`, the active strategy has sent `sent_bytes`, and the shadow `shadow_bytes`.

    `differences` are for people. `seconds` is 0 if the member does not run the new strategy.
    """

    node: NodeId
    seconds: float = 0.0
    sent_bytes: int = 0
    shadow_bytes: int = 0
    differences: tuple[str, ...] = ()


def compare(me: NodeId, now_ns: int, stack: PoolStack, change: Change, run: FamilyState) -> Compared:
    """Return the comparison at this node."""
    leading = stack.leading(change.family)
    if run.beside != change.to or leading.beside is None:
        return Compared(me)
    sent, shadow_sent = leading.sent_bytes - run.sent_bytes, leading.beside.sent_bytes
    differences: tuple[str, ...] = ()
    if change.family == "failure_detector":
        differences = tuple(_verdicts(stack, run))
    elif change.family == "routing":
        differences = tuple(_routes(stack, leading, leading.beside))
    return Compared(me, seconds(now_ns - run.since_ns), sent, shadow_sent, differences)


def _verdicts(stack: PoolStack, run: FamilyState) -> Iterator[str]:
    for entry in sorted(stack.table, key=lambda entry: entry.member.id):
        node, is_gone = entry.member.id, entry.member.status in ("suspect", "failed")
        accused_ns = run.accused.get(node)
        if accused_ns is not None and not is_gone and entry.member.status != "left":
            yield f"it would suspect {node}, which is alive"
        elif accused_ns is None and is_gone and entry.since_ns > run.since_ns:
            yield f"it does not detect the failure of {node}"
        elif accused_ns is not None and is_gone:
            late_s = seconds(accused_ns - entry.since_ns)
            yield f"it detected the failure of {node} {abs(late_s):.1f} s {'later' if late_s > 0 else 'earlier'}"


def _routes(stack: PoolStack, leading: StrategyRunner, beside: StrategyRunner) -> Iterator[str]:
    for member in stack.table.present():
        routes = [_describe_route(runner, member.id) for runner in (leading, beside)]
        if routes[0] != routes[1]:
            yield f"requests for {member.id} would go {routes[1]}, and not {routes[0]}"


def _describe_route(runner: StrategyRunner, to: NodeId) -> str:
    route: Route = runner.machine.route(Target(node=to), frozenset(), "optimal")
    next_hop = getattr(route, "next_hop", None)
    return f"by {next_hop}" if next_hop is not None else type(route).__name__.lower()
