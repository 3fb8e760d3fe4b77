"""Counting by a configuration: always a majority, and in a joint one a majority of each half (section 6)."""

from collections.abc import Callable, Collection, Container, Mapping

from mpreg_consensus_raft.messages import Config
from mpreg_core import NodeId


def members(config: Config) -> tuple[NodeId, ...]:
    """All who vote, in order."""
    return tuple(sorted({*config.ids, *config.old}))


def has_majority(config: Config, yes: Container[NodeId]) -> bool:
    """True if enough of the voters are among them."""
    return all(sum(node in yes for node in half) * 2 > len(half) for half in (config.ids, config.old) if half)


def elects(config: Config, yes: Container[NodeId], forgetful: Container[NodeId]) -> bool:
    """True if these votes make a leader: those of a majority, or of all voters that have their memory.

    The latter counts if those without are no majority. Then every majority that has ever agreed on something had one of
    the others, which votes for nobody that lacks it. If all of one half have no memory, the other half elects alone:
    whatever they decided is lost.
    """
    halves = [half for half in (config.ids, config.old) if half]
    remembering = [half for half in halves if any(node not in forgetful for node in half)]
    return bool(remembering) and all(_elect(half, yes, forgetful) for half in remembering)


def _elect(half: Collection[NodeId], yes: Container[NodeId], forgetful: Container[NodeId]) -> bool:
    given, lost = (sum(node in these for node in half) for these in (yes, forgetful))
    return 2 * given > len(half) or (2 * lost <= len(half) and all(node in yes or node in forgetful for node in half))


def agreed(config: Config, value: Mapping[NodeId, int], default: int = 0) -> int:
    """The highest number that a majority has reached."""
    found = [
        sorted([value.get(node, default) for node in half])[(len(half) - 1) // 2]
        for half in (config.ids, config.old)
        if half
    ]
    return min(found) if found else default


def heard_by(config: Config, test: Callable[[NodeId], bool]) -> bool:
    """True if a majority passes the test."""
    return has_majority(config, {node for node in members(config) if test(node)})
