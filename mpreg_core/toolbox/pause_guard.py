"""Local pause detection for failure detectors: a node must not suspect others for its own stall."""

from mpreg_core import NS_PER_S

LATE_DECAY = 4
"""A measured lag expires after this multiple of its length."""

ANSWER_TURNS = 2
"""Turns of a late event loop that delay a response: one to send, and one to read."""

REFUTATION_TURNS = 4
"""Turns that delay a refutation: two for the suspicion, and two for the response."""


class PauseGuard:
    """Detects pauses and lag of the local process, so that a detector does not suspect others for their silence.

    The process was stopped, the machine suspended, or the clock jumped. If work runs much later than it was due,
    pending probes prove nothing (Cassandra's local-pause guard). Every wait restarts at `resumed_ns`. The node suspects
    nobody before `quiet_until_ns`: until a message sent after the pause gets a response, or for one interval.

    If the node's own timers are late by less than that, the node is busy, and often its whole machine is. `late_ns` is
    their recent lag. Add `answer_slack_ns` to each wait for a response, and `refutation_slack_ns` to each wait for a
    refutation.
    """

    def __init__(self, interval_ns: int, now_ns: int) -> None:
        self._interval_ns = interval_ns
        self._late_ns = max(NS_PER_S, 2 * interval_ns)
        self._seen_ns = now_ns
        self.quiet_until_ns = now_ns
        self.resumed_ns = now_ns
        self.late_ns = 0

    def pause_ended(self, now_ns: int, due_ns: int | None) -> bool:
        """True if this step comes after a pause: something was due long ago and no step came since."""
        due_ns = now_ns if due_ns is None else due_ns
        paused = now_ns - max(due_ns, self._seen_ns) > self._late_ns
        late_ns = min(now_ns - due_ns, self._late_ns)
        self.late_ns = max(0, late_ns, self.late_ns - (now_ns - self._seen_ns) // LATE_DECAY)
        self._seen_ns = now_ns
        if paused:
            self.late_ns = 0
            self.resumed_ns = now_ns
            self.quiet_until_ns = now_ns + self._interval_ns
        return paused

    @property
    def answer_slack_ns(self) -> int:
        """Extra time to wait for a response while this node lags, in ns."""
        return ANSWER_TURNS * self.late_ns

    @property
    def refutation_slack_ns(self) -> int:
        """Extra time to wait for a suspect's refutation while this node lags, in ns."""
        return REFUTATION_TURNS * self.late_ns

    def answered(self, sent_ns: int) -> None:
        """Note a direct response to a message that this node sent at `sent_ns`."""
        if sent_ns >= self.resumed_ns:
            self.quiet_until_ns = self.resumed_ns

    def quiet(self, now_ns: int) -> bool:
        """True while this node must suspect nobody."""
        return now_ns < self.quiet_until_ns
