"""`mpreg_node.Node`: a node inside a program, as an async context manager on any anyio backend."""

import logging
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

import anyio
from anyio.abc import TaskStatus

from mpreg_client.middleware.chain import bypass
from mpreg_client.runtime.teardown import Teardown, only
from mpreg_core.api.node import Check, Reloaded
from mpreg_core.contracts.events import Occurrence, RequestDone
from mpreg_core.contracts.service import ServiceContext
from mpreg_core.errors import InvalidInputError, MpregError
from mpreg_core.ids import Plane
from mpreg_core.names import Endpoint
from mpreg_core.sockets import running_asyncio_loop
from mpreg_core.units import ns
from mpreg_node.api.access.authentication import CurrentAuthenticator
from mpreg_node.api.access.service_access import ServiceAccess
from mpreg_node.api.events.log import LINES, EventLogger
from mpreg_node.api.events.streams import Broadcast
from mpreg_node.api.features import open_features
from mpreg_node.api.internal_services import handlers
from mpreg_node.api.overflows import DriverOverflows
from mpreg_node.api.reload import (
    applied_in_part,
    change,
    changed_services,
    moves_services,
    refusals,
    require_defences,
    waiting,
    waiting_with_tier,
)
from mpreg_node.api.running_node import RunningNode, starting_listeners
from mpreg_node.api.security.file_revocations import FileRevocations
from mpreg_node.api.security.replica import Replica
from mpreg_node.api.security.service import Security
from mpreg_node.api.shutdown import finish, leave
from mpreg_node.assembly import assemble
from mpreg_node.config.checks import check
from mpreg_node.config.model import NodeConfig
from mpreg_node.config.problems import ConfigProblems, Path, dotted
from mpreg_node.config.values import differing, keeping
from mpreg_node.features.spec import FeatureSpec
from mpreg_node.plan import Plan, is_traced, plan_of
from mpreg_node.plugins.discovery import load_plugins
from mpreg_node.plugins.registry import Loaded, Plugins
from mpreg_node.runtime import clock
from mpreg_node.runtime.driver import Driver
from mpreg_node.runtime.supervisor import supervise
from mpreg_node.security.certificates import Certificates, renew

if TYPE_CHECKING:
    from mpreg_node.observe.traces import Traces
from mpreg_node.security.methods import BUILT_IN
from mpreg_node.security.tokens import check_of_files

logger = logging.getLogger("mpreg.node")

EXAMINE_S = 2.0
"""Interval of the node's own health checks, whose results go to the rest of the federation."""

RESTARTED_POLL_S = 0.02

OBSERVED_MAX = 256
"""Events that an observer gets in one turn, so that a flood of them does not hold up the node."""


class Node:
    """A node embedded in a program, as an async context manager for asyncio or trio. Entering yields its `NodeApi`.

    Leaving the context drains the node, leaves its pools gracefully, and stops it.

    :param config: the configuration, from `load_config`.
    :param plugins: the loaded plugins. The default is all that are installed.
    :param specs: strategy choices, as the flag `--plugins` takes them.
    :param services: also run service plugins, such as the HTTP API.
    :param seed: the seed of the node's random numbers. The default is random.
    :param read: a function that reads the configuration again. Only a node with it supports `reload`.
    :param write_log: called with the new configuration if a reload changes the section `logging`.
    :ivar endpoints: the bound address of each plane. Clients connect to `endpoints["routing"]`.
    :ivar served: the bound addresses of service plugins, by name.
    :raises ConfigError: the configuration is invalid.
    :raises PluginError: a required plugin is missing or failed to load.
    :raises StorageError: on entering, if the data directory cannot be used.
    :raises TransportError: on entering, if a port cannot be bound.

    Example::

        async with Node(load_config("hub.yaml")) as node:
            await node.state.put("started", True)
    """

    def __init__(
        self,
        config: NodeConfig,
        *,
        plugins: Plugins | None = None,
        specs: tuple[str, ...] = (),
        services: bool = False,
        seed: int | None = None,
        read: Callable[[], NodeConfig] | None = None,
        write_log: Callable[[NodeConfig], object] = lambda config: None,
    ) -> None:
        self._config = config
        self._read, self._write_log = read, write_log
        self._plan: Plan
        self._shown: dict[str, Any] = {}  # the configuration in force, without secrets
        self._plugins = plugins or load_plugins(block=config.plugins.block, require=config.plugins.require)
        self._specs = specs
        self._services = services
        self._seed = seed
        self._exit = Teardown()
        self._events: Broadcast = Broadcast()
        self._serving = anyio.CancelScope()  # if it is cancelled, the services start anew
        self._service_scopes: dict[str, anyio.CancelScope] = {}  # the same for each single service
        self._event_log = EventLogger(config.node.id)
        self._node: RunningNode | None = None
        self.endpoints: Mapping[Plane, Endpoint] = {}
        self.served: dict[str, Endpoint] = {}
        self.driver: Driver | None = None
        self.grace_s = config.node.drain_timeout
        self._unused_s = 0.0  # of the time that `finish` was given

    @property
    def departed(self) -> bool:
        """True once the node has announced that it leaves its pools."""
        return self.driver is not None and self.driver.core.state.phase == "stopped"

    async def __aenter__(self) -> RunningNode:
        await self._exit.__aenter__()
        try:
            return await self._start()
        except BaseException as error:
            cause = await self._undo(error)
            if cause is not error:
                raise cause from None
            raise

    async def __aexit__(self, *error: Any) -> bool | None:
        if self._node is not None:
            self._node.is_closing = True
        return await self._exit.__aexit__(*error)

    async def _undo(self, error: BaseException) -> BaseException:
        """Stop what was started, and return the cause, unwrapped from the exception groups of tasks."""
        try:
            await self._exit.__aexit__(type(error), error, error.__traceback__)
        except BaseExceptionGroup as group:
            return only(group) or group
        return only(error) or error

    async def _start(self) -> RunningNode:
        self._backend = "trio" if running_asyncio_loop() is None else "asyncio"
        self._security = Replica(self._config, self._apply_security_record)
        plan = self._plan = self._planned(self._config, is_start=True)
        self._refuse_revoked()
        self._exit.callback(plan.journal.release)  # the start may fail before the driver runs
        self._file_revocations = FileRevocations(self._config.node, plan.authenticator)
        driver, listen = assemble(
            plan, self._plugins, self._on_occurrences, seed=self._seed, lacks_revocations=not self._security.is_known
        )
        for warning in plan.warnings:
            logger.warning("%s", warning, extra={"event": "ConfigDoubted"})
        traces = self._traces() if is_traced(self._config) else None
        self.driver = driver
        tasks = await self._exit.enter_async_context(anyio.create_task_group())
        self._exit.callback(tasks.cancel_scope.cancel)
        for plugin in self._plugins.loaded:
            if plugin.observe is not None:
                await tasks.start(observe, plugin, self._events)
        self.endpoints = await tasks.start(driver.run, listen)
        node = self._node = RunningNode(driver, self._events, plan, traces, self.reload)
        self._internal = ServiceAccess(node, driver.core.itself)
        for service, handler in handlers(node, driver.core).items():
            self._internal.serve(service, handler)
        if traces is None:  # else each call needs the span that is around its handler
            with driver.step() as core:
                core.puts.serve()
        open_features(node, driver, self._plugins.of(FeatureSpec), self._internal.serve)
        node.keys.restored.compare()  # `node` has missed the `PoolJoined` of the pool that this hub leads
        security = node.features["security"] = Security(node, driver.core.itself, self._security)
        tasks.start_soon(security.run)
        tasks.start_soon(node.claims.run)
        self._watch_token_files()
        await self._file_revocations.store(plan.authenticator)
        tasks.start_soon(self._watch_health, node, plan.tls)
        self._exit.push_async_exit(_unless_failed(lambda: leave(driver, self._grace_left_s)))
        self._exit.push_async_exit(_unless_failed(node.keys.give_back))
        if self._services:
            tasks = await self._exit.enter_async_context(anyio.create_task_group())  # ends before the node does
            self._exit.callback(tasks.cancel_scope.cancel)
            await tasks.start(self._serve, node)
        self._exit.push_async_exit(_unless_failed(lambda: self.finish(self.grace_s)))
        self._exit.push_async_exit(_unless_failed(node.give_jobs_back))
        return node

    def change(self, config: NodeConfig) -> None:
        """Apply a new configuration to the running node, atomically.

        Options of strategies, connections and services change immediately. The HTTP API restarts if its address or its
        authentication changes.

        :param config: the whole new configuration.
        :raises ConfigProblems: it is invalid, or changes a key that needs a restart. Nothing has changed.

        Example::

            embedded = Node(load_config("hub.yaml"))
            async with embedded:
                embedded.change(load_config("hub.yaml", sets=["node.drain_timeout=10"]))
        """
        assert self.driver is not None, "the node does not run"
        after = self._planned(config)
        if reasons := waiting(self.driver, self._plan, after, owns_log=self._read is not None):
            raise ConfigProblems(refusals(config, reasons))
        self._apply(after, {})

    async def reload(self) -> Reloaded:
        """Implements `NodeApi.reload`.

        :meta private:
        """
        if self._read is None:
            message = "this node is embedded in a program, which owns its configuration: use `Node.change` there"
            raise InvalidInputError(message, where=self._config.node.id)
        try:
            version = self._security.version
            after, waits = await anyio.to_thread.run_sync(self._read_again, self._read)
            if version != self._security.version:  # the thread has planned with an older record
                after = replace(self._planned(after.written), at_next_start=after.at_next_start)
            changed = [dotted(path) for path in differing(self._plan.config, after.config)]
            self._apply(after, waits)
        except MpregError as error:
            text = "configuration reload failed, keeping the old one: %s"
            logger.error(text, error, extra={"event": "ReloadRefused"})
            self._set_config_check(
                Check("degraded", {"reasons": [f"the new configuration is invalid, and is not applied: {error}"]})
            )
            raise
        self._set_config_check(Check("healthy", {}))
        text = "configuration reloaded; changed: %s"
        logger.info(text, ", ".join(changed) or "nothing", extra={"event": "Reloaded"})
        assert self.driver is not None, "the node does not run"
        waits = applied_in_part(self.driver, after) | dict(waits)
        for key, reason in waits.items():
            logger.warning("%s changes at the next restart: %s", key, reason, extra={"event": "RestartNeeded"})
        return Reloaded(changed, waits)

    async def wait_restarted(self) -> None:
        """Wait until each listener that a reload restarts has started, or has failed to.

        :meta private:
        """
        while starting_listeners(self._node):
            await anyio.sleep(RESTARTED_POLL_S)

    def _set_config_check(self, check: Check) -> None:
        """Set the health check `configuration` to the result of the last reload."""
        assert self._node is not None
        self._node.add_check("configuration", lambda _: check)

    def _watch_token_files(self) -> None:
        """Add the health check `tokens`, if authentication uses a file, an identity provider or a plugin."""
        assert self._node is not None
        settings = self._config.security.authentication
        if settings is None:
            return
        if settings.keys_file or settings.revoked_file or settings.provider_url or settings.method not in BUILT_IN:
            self._node.add_check("tokens", lambda _: check_of_files(self._plan.authenticator, clock.wall_ms()))
            check_of_files(self._plan.authenticator, clock.wall_ms())  # starts the first fetch

    def _read_again(self, read: Callable[[], NodeConfig]) -> tuple[Plan, Mapping[str, str]]:
        """The new plan without what needs a restart; and the keys that do, with the reason."""
        assert self.driver is not None, "the node does not run"
        config = read()
        require_defences(self._config, config)
        after = written = self._planned(config)
        reasons: dict[Path, str] = {}
        while (found := waiting(self.driver, self._plan, after, owns_log=True)).keys() - reasons.keys():
            reasons |= found  # with its old tier, the node has other pools, so further keys may have to wait
            reasons |= waiting_with_tier(self._config, config, check(keeping(self._config, config, reasons)))
            if problems := check(kept := keeping(self._config, config, reasons)):
                raise ConfigProblems(problems)
            after = replace(self._planned(kept), at_next_start=written)
        return after, {dotted(path): reason for path, reason in reasons.items()}

    def _apply(self, after: Plan, waits: Mapping[str, str]) -> None:
        assert self.driver is not None, "the node does not run"
        assert self._node is not None
        before, config = self._plan, after.config
        core = self.driver.core.itself
        roles = core.clients.authorization()
        if before.authenticator is not None and after.authenticator is not None:
            after.authenticator.revoked.follow(before.authenticator.revoked)
        change(self.driver, before, after)
        self._node.role_history.note(roles, core.clients.authorization(), core.replication.store.revision)
        self._internal.on_reload()
        after = replace(after, tls=before.tls)  # the transport holds this object, which `change` has updated
        for warning in after.warnings:
            if warning not in before.warnings:
                logger.warning("%s", warning, extra={"event": "ConfigDoubted"})
        if config.node.drain_timeout != before.config.node.drain_timeout:
            self.grace_s = config.node.drain_timeout
        if config.logging != before.config.logging:
            self._write_log(config)
        self._config, self._plan = after.written, after
        self._node.plan, self._node.waits = after, waits
        self._watch_token_files()
        for follow in self._node.after_reload:
            follow()
        self._shown.clear()
        self._shown.update(after.services.config)
        restarted = changed_services(before, after)
        if moves_services(before, after):
            restarted = set(after.resolved.services)
            self._serving.cancel()
        for name in restarted & self._service_scopes.keys():  # the other listeners keep their connections
            self._service_scopes[name].cancel()
            if after.listeners.get(name):
                self._node.outages.setdefault(name, "")

    async def finish(self, within_s: float) -> None:
        """Drain the node, and wait for its requests in flight. Leaving the context does this, too.

        :param within_s: the longest wait, in seconds.

        Example::

            embedded = Node(load_config("hub.yaml"))
            async with embedded:
                await embedded.finish(5.0)
        """
        assert self.driver is not None, "the node does not run"
        self.grace_s = 0.0  # leaving the context must not wait for the requests again
        begun_s = anyio.current_time()
        if self._node is not None:
            await self._node.subscriptions.loops.wait(within_s)  # a draining node would refuse their requests
        await finish(self.driver, within_s, anyio.current_time() - begun_s)
        self._unused_s = max(self._unused_s, begun_s + within_s - anyio.current_time())

    async def leave(self) -> None:
        """Leave the pools gracefully. The node then takes no part in the federation: end the context next.

        Example::

            embedded = Node(load_config("hub.yaml"))
            async with embedded:
                await embedded.leave()
                assert embedded.departed
        """
        assert self.driver is not None, "the node does not run"
        assert self._node is not None
        await self._node.keys.give_back()
        await leave(self.driver, self._grace_left_s)

    @property
    def _grace_left_s(self) -> float:
        return max(self.grace_s, self._unused_s)

    def _planned(self, config: NodeConfig, *, is_start: bool = False, loaded: Plan | None = None) -> Plan:
        """A failing disk must not keep a running node from applying a new secret or a revocation."""
        checks_disk = is_start or config.node.data_dir != self._config.node.data_dir
        return plan_of(
            config, self._plugins, self._specs, backend=self._backend, services=self._services,
            record=self._security.record, checks_disk=checks_disk, checks_owner=is_start, loaded=loaded,
        )  # fmt: skip

    def _apply_security_record(self) -> None:
        assert self._node is not None
        self._refuse_revoked()
        after = self._planned(self._config, loaded=self._plan)
        self._apply(replace(after, at_next_start=self._plan.at_next_start), self._node.waits)

    def _refuse_revoked(self) -> None:
        if self._plan.tls is not None:
            self._plan.tls.revoked_owners = self._security.record.revoked_owners

    def _traces(self) -> Traces:
        from mpreg_node.observe import traces  # imported by the nodes that trace

        provider = traces.exporting(self._config)
        self._exit.push_async_callback(traces.close, provider)
        return traces.Traces(self._config.node.id, provider)

    async def _serve(self, node: RunningNode, *, task_status: TaskStatus[None]) -> None:
        """Run the services, and start them anew whenever a change of the configuration concerns them."""
        bypass.set(True)
        self._shown.update(self._plan.services.config)
        is_first = True
        node.outages = {name: "" for name in self._plugins.services if self._plan.listeners.get(name, True)}
        while True:
            async with anyio.create_task_group() as tasks:
                self._serving = tasks.cancel_scope
                plan = self._plan
                context = ServiceContext(
                    node=node,
                    http=plan.services.http,
                    metrics=plan.services.metrics,
                    config=self._shown,
                    plugins=self._plugins.as_json(),
                    authenticator=plan.authenticator and CurrentAuthenticator(node, plan.authenticator),
                    tls=plan.tls,
                    dual_stack=plan.dual_stack,
                    takes_plain_callers=plan.config.security.takes_plain_callers,
                )
                node.listeners.clear()
                for name in sorted(self._plugins.services):
                    if is_first:
                        await tasks.start(self._run_service, node, name, context, True)
                    else:  # one whose new port is taken must not hold up the others
                        tasks.start_soon(self._run_service, node, name, context, False)
                if is_first:
                    task_status.started()
                is_first, node.has_served = False, True
                await anyio.sleep_forever()

    async def _run_service(
        self,
        node: RunningNode,
        name: str,
        context: ServiceContext,
        must_start: bool,
        *,
        task_status: TaskStatus[None] = anyio.TASK_STATUS_IGNORED,
    ) -> None:
        """Run a service, and restart it with its new options whenever its scope is cancelled."""

        def on_state(failure: str) -> None:
            if scope.cancel_called:  # this run has outdated options
                return
            if not failure:
                node.outages.pop(name, None)
            elif name in self._plan.listeners or name in node.listeners:
                node.outages[name] = failure

        while True:
            run = partial(self._plugins.services[name].run, context, self._plan.resolved.services[name])
            async with anyio.create_task_group() as tasks:
                scope = self._service_scopes[name] = tasks.cancel_scope
                self.served.update(await tasks.start(supervise, name, run, must_start, on_state))
                task_status.started()
                must_start, task_status = False, anyio.TASK_STATUS_IGNORED
            node.listeners.pop(name, None)

    def _on_occurrences(self, occurrences: list[Occurrence]) -> None:
        self._events.put(*occurrences)
        for occurrence in occurrences:
            event = occurrence.event
            if type(event) is RequestDone and event.outcome == "ok":  # only subscribers want these
                continue
            assert self.driver is not None
            try:
                if type(event) in LINES:
                    self._event_log.tell(occurrence, self.driver.core.itself.state.core_errors.last)
                if self._node is not None:
                    self._node.on_occurrence(occurrence)
            except Exception as error:  # the other events must still be shown
                self.driver.core.state.core_errors.add(f"showing {type(event).__name__}", error)

    async def _watch_health(self, node: RunningNode, tls: Certificates | None) -> None:
        """Run the health checks, and drop expired responses, periodically until the node leaves.

        At each `health_check_interval`, also log the changes, and look for a renewed certificate.
        """
        assert self.driver is not None, "the node does not run"
        overflows = DriverOverflows(self.driver, (self._events.drops, node.subscriptions.drops))
        logged_ns = clock.now_ns()
        while True:
            interval_s = self._config.monitoring.health_check_interval
            await anyio.sleep(min(EXAMINE_S, interval_s))
            if node.status().node.state == "stopped":
                return
            overflows.report()
            self.driver.resolver.review_address()
            node.fetcher.expire()
            report = node.examine()
            if clock.now_ns() - logged_ns >= ns(interval_s):
                logged_ns = clock.now_ns()
                if tls is not None:
                    renew(tls, self._config)
                self._event_log.tell_health(report, logged_ns)
            await self._file_revocations.store(self._plan.authenticator)

    async def wait_stopped(self) -> None:
        """Wait until a stop is requested, by `NodeApi.shutdown` or over HTTP.

        Example::

            embedded = Node(load_config("hub.yaml"))
            async with embedded as node:
                await node.shutdown()
                await embedded.wait_stopped()
        """
        assert self._node is not None
        await self._node.stopping.wait()

    def __repr__(self) -> str:
        return f"Node({self._config.node.id!r})"


def _unless_failed(step: Callable[[], Awaitable[None]]) -> Callable[..., Awaitable[None]]:
    """Wrap a step of a graceful shutdown for an `AsyncExitStack`. An exception or a cancellation skips it."""

    async def leaving(kind: type[BaseException] | None, error: object, trace: object) -> None:
        if kind is None:
            await step()

    return leaving


async def observe(plugin: Loaded, events: Broadcast, *, task_status: TaskStatus[None]) -> None:
    """Show a plugin's observer every event. One that raises is logged once and sees no more."""
    assert plugin.observe is not None
    async with events.listen() as feed:
        task_status.started()
        seen = 0
        async for occurrence in feed:
            try:
                plugin.observe(occurrence)
            except KeyboardInterrupt:
                raise
            except BaseException:  # SystemExit too: an observer does not decide over the process
                text = "observer %s (%s) raised and is disabled"
                logger.exception(text, plugin.found.name, plugin.found.source, extra={"event": "ObserverFailed"})
                return
            seen += 1
            if seen % OBSERVED_MAX == 0:
                await anyio.lowlevel.checkpoint()
