"""The shape of every strategy: a pure state machine.

A machine holds no socket, clock, thread, task, logger or global randomness. It gets the time as `now_ns`, from a clock
that never goes back. It takes all randomness from `context.rng`. It returns its outputs as effects. So the same
object runs in a real node and in the simulator, and one seed replays any bug.

The conformance kit checks these rules:

- Never block. The node makes one call at a time, and waits for its end.
- Never raise because of a message: drop the message, and count it in the snapshot. If a machine raises, that is a bug.
  The node then discards the machine and builds a new one. A consensus engine is stopped instead.
- Give every collection a bound.
- Sort a set of ids before you iterate over it: the order of a set changes with the hash seed.
"""

from typing import Protocol

from msgspec import Struct

from mpreg_core.contracts.effects import Effects
from mpreg_core.ids import NodeId


class Machine[MessageT: Struct](Protocol):
    """The protocol of all strategies but transports: a pure state machine."""

    def on_message(self, now_ns: int, sender: NodeId, message: MessageT) -> Effects:
        """Handle a decoded message. `sender` is the node that the envelope names. The pool may not know this node."""

    def on_deadline(self, now_ns: int) -> Effects:
        """Do what is due. The call may come early, hours late or twice: its work is bounded in each case.

        Afterwards, `next_deadline()` is later than `now_ns`, or None.
        """

    def next_deadline(self) -> int | None:
        """Return the latest time for `on_deadline`, in ns, or None for never. Called after each step: O(1), and no
        effects.
        """

    def on_leave(self, now_ns: int) -> Effects:
        """The node leaves this pool permanently. Return your last messages, such as a handover.

        The pool has been notified already. Afterwards only a consensus engine gets calls, as long as the others need
        its vote.
        """

    def snapshot(self) -> Struct:
        """The state in a few numbers, for the HTTP API, traces and checkers: counters, queue lengths, the phase."""
