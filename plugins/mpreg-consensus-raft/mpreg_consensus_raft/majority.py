"""Quorum arithmetic: a majority of the voters, and in a joint configuration a majority of each half (section 6)."""

from collections.abc import Callable, Collection, Container, Mapping

from mpreg_consensus_raft.messages import Config
from mpreg_core import NodeId


def members(config: Config) -> tuple[NodeId, ...]:
    """Return the voters of both halves, sorted."""
    return tuple(sorted({*config.ids, *config.old}))


def has_majority(config: Config, yes: Container[NodeId]) -> bool:
    """True if `yes` contains a quorum."""
    return all(sum(node in yes for node in half) * 2 > len(half) for half in (config.ids, config.old) if half)


def is_elected(config: Config, yes: Container[NodeId], forgetful: Container[NodeId]) -> bool:
    """True if the votes elect a leader: those of a majority, or of all voters that have not lost their state.

    The second rule applies only if the amnesiac voters are no majority. Then every past quorum includes an intact
    voter, which refuses a candidate that lacks its entries. If a whole half is amnesiac, its decisions are lost and the
    other half elects alone.
    """
    halves = [half for half in (config.ids, config.old) if half]
    intact = [half for half in halves if any(node not in forgetful for node in half)]
    return bool(intact) and all(_is_elected_by(half, yes, forgetful) for half in intact)


def _is_elected_by(half: Collection[NodeId], yes: Container[NodeId], forgetful: Container[NodeId]) -> bool:
    given, lost = (sum(node in these for node in half) for these in (yes, forgetful))
    return 2 * given > len(half) or (2 * lost <= len(half) and all(node in yes or node in forgetful for node in half))


def quorum_index(config: Config, value: Mapping[NodeId, int], default: int = 0) -> int:
    """Return the highest index or round that a quorum has reached."""
    found = [
        sorted([value.get(node, default) for node in half])[(len(half) - 1) // 2]
        for half in (config.ids, config.old)
        if half
    ]
    return min(found) if found else default


def is_quorum_active(config: Config, test: Callable[[NodeId], bool]) -> bool:
    """True if a quorum of the voters passes `test`."""
    return has_majority(config, {node for node in members(config) if test(node)})
