"""Engines that do not end in good order, so that a pool that changes to another one loses writes."""

from dataclasses import replace

from mpreg_consensus_etcd.machine import Etcd
from mpreg_consensus_etcd.plugin import SPEC as ETCD
from mpreg_consensus_raft.machine import Raft
from mpreg_consensus_raft.plugin import SPEC as RAFT
from mpreg_consensus_raft.state_machine import StateMachine
from mpreg_core import Closed, Emit


class ClosesTooEarly(Raft):
    """It asks nobody whether more was decided."""

    def on_close(self, now_ns):
        return [Emit(Closed(1 << 41, self.voters()))]


class Endless(StateMachine):
    is_closed = False


class DecidesAfterTheEnd(Raft):
    """Whatever comes later in the log counts, too."""

    def __init__(self, context, options):
        super().__init__(context, options)
        self._state.applied.__class__ = Endless


class BeginsAlone(Raft):
    """It does not take over what the engine before decided."""

    def __init__(self, context, options):
        super().__init__(replace(context, decided=() if context.decided else None), options)


class BeginsEmpty(Etcd):
    """It gives nothing to the next engine."""

    def decided(self):
        return ()


def planted(spec, kind, **more):
    return replace(spec, name=kind.__name__.lower(), create=kind, **more)


PLANTED = (
    ("an engine hands over", planted(RAFT, ClosesTooEarly)),
    ("an engine hands over", planted(RAFT, DecidesAfterTheEnd)),
    ("an engine hands over", planted(RAFT, BeginsAlone)),
    ("an engine hands over", planted(ETCD, BeginsEmpty)),
)
