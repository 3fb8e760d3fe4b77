"""For failure detectors: a node must not blame others for what it missed itself."""

from mpreg_core import NS_PER_S

LATE_DECAY = 4
"""A node that was late forgets this after so many times its lateness."""

ANSWER_TURNS = 2
"""If the node is late, an answer takes so many turns of its event loop longer: one to send it, one to read it."""

REFUTATION_TURNS = 4
"""The same for a refutation: two turns for the accusation, two for the answer to it."""


class PauseGuard:
    """Tells a detector that its own node was away, so that it does not blame others for silence.

    The process was stopped, the machine suspended, or the clock jumped. If work comes much later than it was due, what
    was pending then proves nothing (Cassandra's local-pause guard). Every wait starts anew at `resumed_ns`. The node
    accuses nobody before `quiet_until_ns`: until somebody answers what it has sent since, or for one interval.

    If the node's own timers are late by less than that, the node is busy, and often its whole machine is. `late_ns`
    says how late they were recently. Add `answer_slack_ns` to each wait for an answer, and `refutation_slack_ns` to
    each wait for a refutation.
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
        """How much longer to wait for an answer while this node is late, ns."""
        return ANSWER_TURNS * self.late_ns

    @property
    def refutation_slack_ns(self) -> int:
        """How much longer to wait for a suspect's refutation while this node is late, ns."""
        return REFUTATION_TURNS * self.late_ns

    def answered(self, sent_ns: int) -> None:
        """Somebody answered directly what this node sent at `sent_ns`."""
        if sent_ns >= self.resumed_ns:
            self.quiet_until_ns = self.resumed_ns

    def quiet(self, now_ns: int) -> bool:
        """True while this node accuses nobody."""
        return now_ns < self.quiet_until_ns
