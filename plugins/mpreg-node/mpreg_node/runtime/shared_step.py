"""Commands without a result that may wait until the end of the event loop's turn, so that they share a step."""

from collections.abc import Callable

from mpreg_node.features.node_core import NodeCore
from mpreg_node.runtime.driver import Driver


class SharedStep:
    """The waiting commands. One who begins a step that depends on them must `run` them first."""

    def __init__(self, driver: Driver) -> None:
        self._driver = driver
        self._commands: list[Callable[[NodeCore], object]] = []
        self._is_scheduled = False

    def add(self, command: Callable[[NodeCore], object]) -> None:
        self._commands.append(command)
        if not self._is_scheduled:
            self._is_scheduled = True
            self._driver.later(self._end_turn)

    def run(self, core: NodeCore) -> None:
        """Run the waiting commands in a step that has begun."""
        commands, self._commands = self._commands, []
        for command in commands:
            command(core)

    def _end_turn(self) -> None:
        self._is_scheduled = False
        if self._commands:
            with self._driver.step() as core:
                self.run(core)
