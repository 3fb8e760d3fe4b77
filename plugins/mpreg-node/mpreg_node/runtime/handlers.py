"""Runs the handlers of services, which are user code, outside the node's steps, and reports their results to it."""

from collections.abc import Callable
from functools import partial

from anyio.abc import TaskGroup

from mpreg_client.flow_control.call_windows import CallWindows
from mpreg_client.runtime.call_path import ServedPath
from mpreg_client.runtime.calls import Ended, HandlerPool
from mpreg_client.runtime.handler_call import Served, outcome_of
from mpreg_client.runtime.slots import Slots
from mpreg_client.wire.outcomes import NOT_SERVED
from mpreg_core.api.messages import Handler
from mpreg_core.errors import UnavailableError
from mpreg_core.names import INTERNAL
from mpreg_core.units import seconds
from mpreg_node.features.spec import missing_service
from mpreg_node.kernel.actions import CheckHealth, Invoke
from mpreg_node.runtime import clock
from mpreg_node.runtime.callers import Callers

Checked = Callable[..., None]
"""Called with the result of a health check, as `CheckHealth` says."""


class Handlers:
    """This node's handlers by service. `run` must be running; `abandon` cancels the handler of a call.

    `callers` make the calls to registered applications. `send_part` takes the fields of a `Part`.
    `admitted_models` returns those of an instance's listed models that it may have, and why not the others.
    """

    def __init__(
        self,
        tasks: TaskGroup,
        handled: Ended,
        checked: Checked,
        callers: Callers | None = None,
        send_part: Callable[[str, bytes, bool], None] = lambda *part: None,
    ) -> None:
        self._send_part = send_part
        self.windows = CallWindows()  # the calls that this node's program makes share them, too
        self._tasks = tasks
        self._handled = handled
        self._by_name: dict[str, tuple[Served, Slots]] = {}
        self._slots: dict[str, Slots] = {}
        self._checked = checked
        self._calls = HandlerPool(tasks)
        self.run, self.abandon, self.path_of = self._calls.run, self._calls.cancel, self._calls.path_of
        self.callers = callers or Callers()
        self.close = self.callers.close
        self.admitted_models: Callable[[str, list[str]], tuple[list[str], str]] = lambda _, listed: (listed, "")

    def add(self, service: str, handler: Handler, concurrency: int = 0, shared: Slots | None = None) -> None:
        """Set the handler of a service, replacing an earlier one."""
        slots = shared or self._slots.setdefault(service, Slots())
        self._by_name[service] = Served(handler), slots
        slots.resize(concurrency)

    def drain(self, service: str) -> None:
        """Note that a service is withdrawn."""
        if service in self._by_name:
            self._by_name[service][1].drain()

    def start(self, invoke: Invoke) -> None:
        """Run the handler, or post the request to the application's endpoint."""
        call, timeout_s = invoke.call, seconds(invoke.deadline_ns - clock.now_ns())
        if invoke.endpoint:
            self._calls.start(call, lambda task: self.callers.post(invoke), timeout_s, self._handled, may_block=False)
        elif invoke.service in self._by_name:
            served, slots = self._by_name[invoke.service]
            service, envelope, path = invoke.service, invoke.envelope(), None
            is_user_code = not service.startswith(INTERNAL)  # pauses would split the batches of writes
            if is_user_code and envelope.credit > 0:
                path = ServedPath(envelope.credit, partial(self._send_part, call))
                path.windows = self.windows
            run = partial(outcome_of, served.handler, call, service, envelope, invoke.path, seconds(invoke.deadline_ns))
            self._calls.start(call, run, timeout_s, self._handled, slots, served.context, path, may_block=is_user_code)
        elif not self._by_name:  # every node serves something as soon as it has started
            message = "the node has just started, and serves nothing yet; retry"
            self._handled(call, UnavailableError.code, b"", message, False)
        else:
            message = missing_service(invoke.service)
            self._handled(call, NOT_SERVED.code, b"", message, NOT_SERVED.delivered)

    def check(self, action: CheckHealth) -> None:
        """Run an application's health check in a new task."""
        self._tasks.start_soon(self._check, action)

    async def _check(self, action: CheckHealth) -> None:
        if action.definition is None:
            self._checked(action.cluster, await self.callers.check(action.check, seconds(action.timeout_ns)))
        else:
            status, output, *models = await self.callers.poll(action.definition)
            if models and models[0] is not None:
                models[0], refusals = self.admitted_models(action.cluster, models[0])
                output = refusals or output
            self._checked(action.cluster, output, action.poll, status, *models)
