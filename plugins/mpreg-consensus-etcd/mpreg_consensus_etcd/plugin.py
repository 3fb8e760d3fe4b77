"""Entry point: the spec of `etcd`."""

from collections.abc import Sequence
from typing import Any

from mpreg_consensus_etcd.options import EtcdOptions
from mpreg_core import AskingEngine, CompanionContext, ConsensusContext, ConsensusSpec, Outside, hookimpl


def create(context: ConsensusContext, options: EtcdOptions) -> AskingEngine[Any]:
    """Build the machine for one pool."""
    from mpreg_consensus_etcd.machine import Etcd  # imported by the nodes that run it

    return Etcd(context, options)


async def companion(context: CompanionContext, options: EtcdOptions) -> None:
    """Speak to etcd for one pool."""
    from mpreg_consensus_etcd.companion import run_companion

    await run_companion(context, options)


def outside(options: EtcdOptions) -> Outside:
    """Build the model of etcd."""
    from mpreg_consensus_etcd.model import Model

    return Model()


SPEC: ConsensusSpec[EtcdOptions, Any] = ConsensusSpec(
    name="etcd",
    summary="Delegates consensus to an etcd cluster that you already run.",
    options=EtcdOptions,
    messages=(),
    create=create,
    companion=companion,
    outside=outside,
)


@hookimpl
def mpreg_consensus_engines() -> Sequence[ConsensusSpec[EtcdOptions, Any]]:
    """Provide `etcd`."""
    return (SPEC,)
