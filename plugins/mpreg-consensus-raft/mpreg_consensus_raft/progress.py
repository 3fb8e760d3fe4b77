"""The leader's view of one follower or learner."""

from mpreg_core.toolbox import SendWindow

INFLIGHT_MAX = 8
"""Limit on unacknowledged `AppendEntries` with entries per follower. Later entries wait and go as one batch."""


class Progress:
    """What a member has, and what is on its way there. It is in one of three states:

    - probe (`is_probing`): the point where the logs agree is unknown, so one `AppendEntries` is in flight at a time;
    - replicate: entries are pipelined within the `window`;
    - snapshot (`snapshot` is set): chunks are pipelined within the `window`.

    No timer repeats entries or chunks. A heartbeat follows them on the connection, and its response shows a loss.
    """

    def __init__(self, now_ns: int, next_index: int) -> None:
        self.match = 0
        """Match index: the follower's log equals the leader's up to here, durably. Reset to 0 when `boot` changes."""
        self.next = next_index
        """Next index: the first entry to send. It advances on sending, and goes back on rejection."""
        self.is_probing = True
        self.window = SendWindow[tuple[int, int]]()
        """The messages in flight: the index or offset at which each one ends, and its round."""
        self.last_contact_ns = now_ns
        """Time of its last response, for check quorum."""
        self.round = 0
        """The highest round that it acknowledged. It never decreases."""
        self.rewound_round = 0
        """The round in which the leader last went back. Rejections of earlier rounds report the same loss."""
        self.boot = 0
        """The process run that sent its last `AppendEntriesResponse`; 0 before the first."""
        self.catch_up_index = next_index - 1
        """The leader's last index when that run first responded."""
        self.snapshot: tuple[int, int, bytes] | None = None
        """Last index, last term and bytes of the snapshot being sent."""
        self.offset = 0
        """Bytes of that snapshot that were sent."""

    @property
    def takes_entries(self) -> bool:
        """True if another `AppendEntries` may carry entries."""
        return self.window.has_room and len(self.window) < (1 if self.is_probing else INFLIGHT_MAX)

    def on_arrived(self, now_ns: int, upto: int) -> None:
        """Free the window of the messages that end at or before this index or offset."""
        for chunk in [chunk for chunk in self.window if chunk[0] <= upto]:
            self.window.on_arrived(now_ns, chunk)
