"""The plugin interface for features: their declaration, and what the node gives them.

A plugin's feature works as a built-in one does. Its inner part is a `Feature`, made by `create`: a pure machine in the
kernel, which the simulator runs, too. Its outer part is any object, made by `api` when the node runs. Programs and the
HTTP API get that from `node.feature(name)`. The outer part also serves other nodes and clients, by services whose names
begin with `mpreg.<name of the feature>`.

If a feature raises, the node and all other features continue. If it raises in `create`, `start` or `api`, the node runs
without it, and logs why.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Mapping
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from msgspec import Struct

from mpreg_core.errors import NotFoundError
from mpreg_core.ids import Family
from mpreg_core.names import INTERNAL
from mpreg_node.kernel.feature import Feature

if TYPE_CHECKING:
    from mpreg_core.api.messages import Handler, Reply
    from mpreg_core.api.node import NodeApi
    from mpreg_node.features.messages.messages import Messages
    from mpreg_node.features.probes.probes import Probes
    from mpreg_node.features.registry.directory import Directory
    from mpreg_node.features.registry.registrations import RegistrationStore
    from mpreg_node.features.registry.takeover import Takeover
    from mpreg_node.features.requests.balancing.balancers import Balancers
    from mpreg_node.features.requests.lifecycle.requests import Requests
    from mpreg_node.features.requests.numbered.searches import NumberedSearches
    from mpreg_node.features.shared.tables import Tables
    from mpreg_node.features.state.decisions import Decisions
    from mpreg_node.features.state.future_writes import FutureWrites
    from mpreg_node.features.state.lost_values import LostValues
    from mpreg_node.features.state.replication import Replication
    from mpreg_node.kernel.migration import StrategyMigration
    from mpreg_node.kernel.state import NodeState


type FindStrategy = Callable[[Family, str], Any]

Answer = Callable[[Any], None]
"""Completion callback of one call. An `MpregError` as the result means that the call failed."""

_NOT_GIVEN: Any = None
"""A node gives all parts of a context. The test of a feature may make one without the later ones."""


@dataclass(frozen=True, slots=True)
class FeatureContext:
    """The parts of the node for the inner part of a feature. It may use them only within a step of the node.

    - `state`: the node's identity, time, pools and random numbers; it counts, sends, emits events and keeps
      journals.
    - `requests`: sends requests to services, also at other nodes.
    - `clusters`: the applications that are registered with this hub.
    - `replication`: the replicated keys.
    - `decisions`: proposals and linearizable reads in the pool of a scope.
    - `beside`: migrates a pool to another strategy while it serves.
    - `find_strategy`: gives a strategy that is installed, by family and name. Raises `PluginError`.
    - `directory`: the member that leads to each service.
    - `takeover`: the registrations of other hubs.
    - `tables`: the tables that this node replicates by deltas.
    - `messages`: publishes, subscribes, and knows the subscribers elsewhere.
    - `probes`: test the ports of members, gossip, the engines and the disk.
    - `future_writes`: repairs keys that were written under a clock far ahead.
    - `plugin_features`: the inner parts of all plugins' features, by name, once the node runs.
    - `balancers`: selects the balancer of each service.
    - `searches`: the requests of `InstanceSearch`.
    - `options`: those of the plugins at the start, by name. The inner part takes steps before the outer one exists.
    - `lost_values`: the values that have lost to a conflicting write.
    """

    state: NodeState
    requests: Requests
    clusters: RegistrationStore
    replication: Replication
    decisions: Decisions
    beside: StrategyMigration
    find_strategy: FindStrategy
    directory: Directory = _NOT_GIVEN
    takeover: Takeover = _NOT_GIVEN
    tables: Tables = _NOT_GIVEN
    messages: Messages = _NOT_GIVEN
    probes: Probes = _NOT_GIVEN
    future_writes: FutureWrites = _NOT_GIVEN
    plugin_features: Mapping[str, Feature] = field(default_factory=dict)
    balancers: Balancers = _NOT_GIVEN
    searches: NumberedSearches = _NOT_GIVEN
    options: Mapping[str, Any] = field(default_factory=dict)
    lost_values: LostValues = _NOT_GIVEN


@dataclass(frozen=True, slots=True)
class FeatureAccess:
    """Access to the node for the outer part of a feature, which runs in the event loop, outside the steps of the node.

    - `node`: the running node. `node.request` with a `target` asks another one.
    - `step`: `with access.step(): feature.act()` calls the inner part. The node then carries out what it wants done.
    - `perform`: the same for a call whose outcome comes later: `await access.perform(lambda core, answer: ...)`. The
      function hands `answer` to the inner part, and the result is what that one answers. An `MpregError` is raised.
    - `serve`: has a handler answer a service whose name begins with `mpreg.<name of the feature>`. `answering` makes a
      handler of a function that gets a Struct.
    - `ask`: asks another node by such a service: `await access.ask(node, service, call, kind, timeout_s=1.0)`. `call`
      is a Struct, and `kind` the type of the answer.
    - `in_force`: gives the node's `Plan`, and the keys that change at the next start, with the reason.
    - `request`: as `node.request`. It also hands the `Outcome` to a function `heard`, before it raises an error.
    - `transports`: those of the node. They listen by one more if they are told to.
    - `start_soon`: runs an async function until the node stops. The function must not raise.
    - `count_in_flight`: takes a function that counts the requests which the feature handles itself. A drain waits for
      them.
    """

    node: NodeApi
    step: Callable[[], AbstractContextManager[Any]]
    perform: Callable[[Callable[[Any, Answer], object]], Awaitable[Any]]
    serve: Callable[[str, Handler], None]
    ask: Callable[..., Awaitable[Any]]
    request: Callable[..., Awaitable[Reply]]
    in_force: Callable[[], tuple[Any, Mapping[str, str]]]
    transports: Any
    start_soon: Callable[..., object] = _NOT_GIVEN
    count_in_flight: Callable[[Callable[[], int]], None] = _NOT_GIVEN


@dataclass(frozen=True, slots=True, kw_only=True)
class FeatureSpec[FeatureT: Feature]:
    """A feature that every node with this distribution has.

    - `name`: lower case, digits, `_`, `-`. Programs ask for the feature by it: `node.feature("queues")`.
    - `summary`: one line for `mpreg plugins list`.
    - `create`: makes the inner part of one node. It must not read a clock, a file or a socket.
    - `api`: makes the outer part, once the node runs.
    - `options`: as those of a service. `in_force` has them in `resolved.services`, by the name of the feature.
    - `watch`: sees all that goes into the node. It gets the `NodeCore` and the configuration, and gives what the driver
      calls instead.
    """

    name: str
    summary: str
    create: Callable[[FeatureContext], FeatureT]
    api: Callable[[FeatureT, FeatureAccess], Any]
    options: type[Struct] | None = None
    watch: Callable[[Any, Any], Any] | None = None


AnyFeatureSpec = FeatureSpec[Any]

OPERATIONS = "operations"
"""The feature that gives operators their view of a federation. `NodeApi` has methods for it."""

LOCKS = "locks"
"""The feature that grants locks, and expires linearizable keys that have a lease."""

BUILT_IN = ("backup", LOCKS, OPERATIONS, "swap")
"""The features of this distribution that are plugins, and so can be blocked."""


def missing(feature: str, installed: Collection[str]) -> NotFoundError:
    """Return the error for a feature that the node lacks. `installed` are the features that it should have."""
    if feature in installed:
        return NotFoundError(f"the feature {feature!r} failed when this node started: the log of the node shows why")
    source = "mpreg-queues" if feature == "queues" else "the distribution that provides it"
    remedy = f"unblock the plugin {feature}" if feature in BUILT_IN else f"install {source}"
    return NotFoundError(f"this node has no feature {feature!r}: {remedy} there, and restart the node")


def missing_service(service: str) -> str:
    """Return the error message for a service that has no handler here."""
    feature = service.removeprefix(INTERNAL).partition(".")[0]
    is_of_plugin = service.startswith(INTERNAL) and feature in (*BUILT_IN, "queues")
    return missing(feature, ()).message if is_of_plugin else f"no handler of {service!r} here"
