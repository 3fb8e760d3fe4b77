"""For tests: the simulator (`World`) and the conformance kit (`check_strategy`).

This file is the list of what is public; everything else may move at any time. A name loads on first use, because pytest
imports this package in every run where it is installed.
"""

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from mpreg_testkit.conformance.balancer_inputs import FakeCall as FakeCall
    from mpreg_testkit.conformance.balancer_inputs import FakeCandidate as FakeCandidate
    from mpreg_testkit.conformance.balancer_inputs import FakeRequest as FakeRequest
    from mpreg_testkit.conformance.balancer_inputs import balancer_context as balancer_context
    from mpreg_testkit.conformance.kit import check_strategy as check_strategy
    from mpreg_testkit.conformance.report import Figure as Figure
    from mpreg_testkit.conformance.report import Finding as Finding
    from mpreg_testkit.conformance.report import Report as Report
    from mpreg_testkit.conformance.subject import Pool as Pool
    from mpreg_testkit.conformance.subject import Subject as Subject
    from mpreg_testkit.installed import core_with as core_with
    from mpreg_testkit.installed import installed_features as installed_features
    from mpreg_testkit.installed import installed_parts as installed_parts
    from mpreg_testkit.sim.disk import Disk as Disk
    from mpreg_testkit.sim.disk import DiskFaults as DiskFaults
    from mpreg_testkit.sim.errors import CoreBugError as CoreBugError
    from mpreg_testkit.sim.errors import RunawayError as RunawayError
    from mpreg_testkit.sim.faults import KINDS as KINDS
    from mpreg_testkit.sim.faults import Fault as Fault
    from mpreg_testkit.sim.faults import parse_faults as parse_faults
    from mpreg_testkit.sim.fleet import Fleet as Fleet
    from mpreg_testkit.sim.fleet import parse_shape as parse_shape
    from mpreg_testkit.sim.latency import LatencyMatrix as LatencyMatrix
    from mpreg_testkit.sim.latency import read_latency as read_latency
    from mpreg_testkit.sim.linearizability import Operation as Operation
    from mpreg_testkit.sim.linearizability import not_linearizable as not_linearizable
    from mpreg_testkit.sim.linearizability import register as register
    from mpreg_testkit.sim.network import Faults as Faults
    from mpreg_testkit.sim.network import Link as Link
    from mpreg_testkit.sim.network import Network as Network
    from mpreg_testkit.sim.node import SimNode as SimNode
    from mpreg_testkit.sim.outsides import OUTSIDE as OUTSIDE
    from mpreg_testkit.sim.scenario import Outcome as Outcome
    from mpreg_testkit.sim.scenario import Plan as Plan
    from mpreg_testkit.sim.scenario import Run as Run
    from mpreg_testkit.sim.shrink import shrunk as shrunk
    from mpreg_testkit.sim.world import World as World

_EXPORTS = {
    "conformance.balancer_inputs": "FakeCall FakeCandidate FakeRequest balancer_context",
    "conformance.kit": "check_strategy",
    "conformance.report": "Figure Finding Report",
    "conformance.subject": "Pool Subject",
    "installed": "core_with installed_features installed_parts",
    "sim.disk": "Disk DiskFaults",
    "sim.errors": "CoreBugError RunawayError",
    "sim.faults": "KINDS Fault parse_faults",
    "sim.fleet": "Fleet parse_shape",
    "sim.latency": "LatencyMatrix read_latency",
    "sim.linearizability": "Operation not_linearizable register",
    "sim.network": "Faults Link Network",
    "sim.outsides": "OUTSIDE",
    "sim.scenario": "Outcome Plan Run",
    "sim.shrink": "shrunk",
    "sim.node": "SimNode",
    "sim.world": "World",
}
_HOME = {name: module for module, names in _EXPORTS.items() for name in names.split()}
__all__ = list(_HOME)


def __getattr__(name: str) -> object:
    if name not in _HOME:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    value: object = getattr(import_module(f"{__name__}.{_HOME[name]}"), name)
    globals()[name] = value
    return value


def __dir__() -> list[str]:
    return [*globals(), *_HOME]
