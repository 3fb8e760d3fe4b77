"""The hooks. A plugin is a module with functions marked `@hookimpl`. An entry point in the group `mpreg.v1` names it.

A function provides something, such as strategies or commands, or it receives events. mpreg calls a providing function
once, when it loads the plugins. If the function raises, mpreg reports it, and the plugin provides nothing. Hooks are
ordinary functions: not async, no wrappers, and none is given the node.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import pluggy

if TYPE_CHECKING:  # `mpreg --help` imports this module for `hookimpl`, and needs no contract
    from collections.abc import Sequence
    from typing import Any

    from typer import Typer

    from mpreg_core.contracts.access import AuthenticationSpec
    from mpreg_core.contracts.caller import CallerSpec
    from mpreg_core.contracts.command import CommandSpec
    from mpreg_core.contracts.events import Occurrence
    from mpreg_core.contracts.gateway_route import AnyGatewayRouteSpec
    from mpreg_core.contracts.merge import MergePolicySpec
    from mpreg_core.contracts.service import ServiceSpec
    from mpreg_core.contracts.strategy import (
        AnyBalancerSpec,
        AnyConsensusSpec,
        AnyFailureDetectorSpec,
        AnyGossipSpec,
        AnyRouterSpec,
        AnyTransportSpec,
    )

ENTRY_POINT_GROUP = "mpreg.v1"
"""The contract's major version is in the name: a plugin for another major is listed, never imported."""

PROJECT = "mpreg"
hookspec = pluggy.HookspecMarker(PROJECT)
hookimpl = pluggy.HookimplMarker(PROJECT)


@hookspec
def mpreg_transports() -> Sequence[AnyTransportSpec]:
    """Provide transports. Called once at load."""
    raise AssertionError


@hookspec
def mpreg_gossip_strategies() -> Sequence[AnyGossipSpec]:
    """Provide gossip strategies. Called once at load."""
    raise AssertionError


@hookspec
def mpreg_failure_detectors() -> Sequence[AnyFailureDetectorSpec]:
    """Provide failure detectors. Called once at load."""
    raise AssertionError


@hookspec
def mpreg_consensus_engines() -> Sequence[AnyConsensusSpec]:
    """Provide consensus engines. Called once at load."""
    raise AssertionError


@hookspec
def mpreg_routers() -> Sequence[AnyRouterSpec]:
    """Provide routers. Called once at load."""
    raise AssertionError


@hookspec
def mpreg_balancers() -> Sequence[AnyBalancerSpec]:
    """Provide balancers. Called once at load."""
    raise AssertionError


@hookspec
def mpreg_services() -> Sequence[ServiceSpec[Any]]:
    """Provide services: async work that runs beside every node, under the supervisor. Called once at load."""
    raise AssertionError


@hookspec
def mpreg_merge_policies() -> Sequence[MergePolicySpec]:
    """Provide policies of replicated keys, chosen as `custom:<name>`. Called once at load."""
    raise AssertionError


@hookspec
def mpreg_callers() -> Sequence[CallerSpec]:
    """Provide callers: the protocol clients with which a hub calls registered applications. Called once at load."""
    raise AssertionError


@hookspec
def mpreg_authentication_methods() -> Sequence[AuthenticationSpec[Any]]:
    """Provide authentication methods, which turn a caller's token into an identity. Called once at load."""
    raise AssertionError


@hookspec
def mpreg_gateway_routes() -> Sequence[AnyGatewayRouteSpec]:
    """Provide routes, by which the HTTP gateway finds the service of a request. Called once at load."""
    raise AssertionError


@hookspec
def mpreg_commands() -> Sequence[CommandSpec] | Typer:
    """Provide commands of `mpreg`, each at its own place: `mpreg members`, `mpreg plugins check`.

    ```python
    @hookimpl
    def mpreg_commands():
        return [CommandSpec("ring", "Show the ring of members.", "mpreg_ring.commands:ring")]
    ```

    Called by `mpreg --help` and by each call of a command that the core does not have, so the plugin's module has to
    import quickly. A `typer.Typer` is mounted under the name of the plugin's entry point. If two plugins bring the same
    command, calling it is an error that names both.
    """
    raise AssertionError


@hookspec
def mpreg_on_event(event: Occurrence) -> None:
    """Observe an event. Called for every event of every node in the process.

    The function must be quick. If it is too slow, it loses the oldest events. If it raises, this is logged once, and
    it is not called again. What it returns is ignored.
    """
