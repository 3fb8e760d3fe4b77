"""Entry point: the spec of `quorum`."""

from collections.abc import Sequence

from mpreg_consensus_quorum.messages import (
    WIRE,
    Accept,
    Batch,
    Chosen,
    Commit,
    Fetch,
    Inventory,
    InventoryRequest,
    Nack,
    Packed,
    Ping,
    Pong,
    Prepare,
    Promise,
    QuorumMessage,
    Reject,
    Scan,
    ScanPage,
    StateTransferPage,
    StateTransferRequest,
    Vote,
    VoterStatus,
)
from mpreg_consensus_quorum.options import QuorumOptions
from mpreg_core import ConsensusContext, ConsensusEngine, ConsensusSpec, hookimpl


def create(context: ConsensusContext, options: QuorumOptions) -> ConsensusEngine[QuorumMessage]:
    """Build the machine for one pool. Raises `StorageError` for a journal of another engine."""
    from mpreg_consensus_quorum.machine import Quorum  # imported by the nodes that run it

    return Quorum(context, options)


SPEC: ConsensusSpec[QuorumOptions, QuorumMessage] = ConsensusSpec(
    name="quorum",
    summary="Leaderless consensus: each key is committed by a quorum of voters (Paxos).",
    options=QuorumOptions,
    messages=(
        Prepare,
        Promise,
        Accept,
        Vote,
        Nack,
        Commit,
        Reject,
        Fetch,
        InventoryRequest,
        Inventory,
        VoterStatus,
        StateTransferRequest,
        StateTransferPage,
        Scan,
        ScanPage,
        Batch,
        Ping,
        Pong,
        Chosen,
        Packed,
    ),
    create=create,
    wire=(WIRE, WIRE),
)


@hookimpl
def mpreg_consensus_engines() -> Sequence[ConsensusSpec[QuorumOptions, QuorumMessage]]:
    """Provide `quorum`."""
    return (SPEC,)
