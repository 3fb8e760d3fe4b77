"""Entry point: the spec of `raft`."""

from collections.abc import Sequence

from mpreg_consensus_raft.messages import MESSAGES, WIRE, RaftMessage
from mpreg_consensus_raft.options import RaftOptions
from mpreg_core import ConsensusContext, ConsensusEngine, ConsensusSpec, hookimpl


def create(context: ConsensusContext, options: RaftOptions) -> ConsensusEngine[RaftMessage]:
    """Build the machine for one pool. Raises `StorageError` for a journal of another engine."""
    from mpreg_consensus_raft.machine import Raft  # imported by the nodes that run it

    return Raft(context, options)


SPEC: ConsensusSpec[RaftOptions, RaftMessage] = ConsensusSpec(
    name="raft",
    summary="Leader-based consensus with one replicated log (Raft).",
    options=RaftOptions,
    messages=MESSAGES,
    create=create,
    wire=(WIRE, WIRE),
)


@hookimpl
def mpreg_consensus_engines() -> Sequence[ConsensusSpec[RaftOptions, RaftMessage]]:
    """Provide `raft`."""
    return (SPEC,)
