"""The network paths of a hub's shortcuts, and their probes.

A probe is a request, so it takes the same connections and relays as the traffic. The last hub answers it at once.
"""

from collections.abc import Callable, Iterator
from itertools import count

from mpreg_client.shortcuts.keepalive import CONNECT_TICKS, TICK_NS, Keepalive
from mpreg_client.wire.frames import PADDING_BYTES
from mpreg_core.limits import HOPS_MAX, SHORTCUTS_MAX
from mpreg_core.names import INTERNAL, Endpoint
from mpreg_core.units import NEVER_NS, NS_PER_MS
from mpreg_node.features.requests.lifecycle.frames import ReplyFrame, RequestFrame, Waypoint
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import Timer
from mpreg_node.wire.channels import REQUEST_CHANNEL

PROBE = f"{INTERNAL}shortcut"


class SourceRoute(Keepalive):
    """A path from this hub: to the `first` hub at `endpoint`, and from there along `rest`. `probe` is an id."""

    def __init__(self, waypoints: tuple[Waypoint, ...]) -> None:
        super().__init__()
        self.waypoints = waypoints
        self.first, self.rest = waypoints[0].id, waypoints[1:]
        self.endpoint = Endpoint(waypoints[0].host, waypoints[0].port)
        self.probe = ""


class ShortcutPaths(Timer):
    """The paths that flows want, at most `SHORTCUTS_MAX`. `on_change` gets each one that comes up or goes down."""

    def __init__(self, state: NodeState, on_change: Callable[[SourceRoute], None]) -> None:
        self._state = state
        self._on_change = on_change
        self._paths: dict[tuple[Waypoint, ...], SourceRoute] = {}
        self._numbers = count(1)

    def __iter__(self) -> Iterator[SourceRoute]:
        return iter(self._paths.values())

    def want(self, waypoints: tuple[Waypoint, ...]) -> SourceRoute | None:
        """Return the path over these hubs, and keep it probed for a while. None if there are too many paths."""
        path, now_ns = self._paths.get(waypoints), self._state.now_ns
        if path is None:
            if len(self._paths) >= SHORTCUTS_MAX:
                return None
            path = self._paths[waypoints] = SourceRoute(waypoints)
            self.due_ns = min(self.due_ns, now_ns + TICK_NS)
        path.wanted_ns = now_ns
        return path

    def is_unproven(self, endpoint: Endpoint) -> bool:
        """Return True if only probes go to an endpoint. A firewall may drop those, and nothing is lost."""
        return not self._state.members_at(endpoint) and any(it.endpoint == endpoint and it.state != "up" for it in self)

    def on_deadline(self) -> None:
        """Probe the silent paths, and give up the lost and idle ones."""
        now_ns = self._state.now_ns
        for path in tuple(self):
            if path.is_idle(now_ns):
                del self._paths[path.waypoints]
            elif (due := path.tick(now_ns)) == "probe":
                self._probe(path)
            elif due == "lost":
                self._fail(path, "it does not respond")
        self.due_ns = now_ns + TICK_NS if self._paths else NEVER_NS

    def _probe(self, path: SourceRoute) -> None:
        state = self._state
        path.probe = f"{PROBE}/{state.id}/{state.settings.started_ms:x}/{next(self._numbers):x}"
        probe = RequestFrame(
            id=path.probe, service=PROBE, payload=bytes(PADDING_BYTES if path.state == "probing" else 0),
            path=(state.id,), hops_left=HOPS_MAX,
            budget_ms=CONNECT_TICKS * TICK_NS // NS_PER_MS, route=path.rest,
        )  # fmt: skip
        state.send_to((path.endpoint,), REQUEST_CHANNEL, "routing", probe)

    def on_reply(self, reply: ReplyFrame) -> None:
        """Handle the reply to a probe."""
        path = next((it for it in self if it.probe == reply.id), None)
        if path is None:
            return
        if reply.code:
            self._fail(path, reply.message or reply.code)
        elif reply.where != path.waypoints[-1].id:
            self._fail(path, f"{reply.where} has its address")
        elif path.on_probe_reply(self._state.now_ns):
            self._on_change(path)

    def on_unreachable(self, endpoint: Endpoint, why: str) -> None:
        """Give up the paths that begin at an endpoint."""
        for path in [it for it in self if it.endpoint == endpoint]:
            self._fail(path, why)

    def _fail(self, path: SourceRoute, trouble: str) -> None:
        if path.state != "down":
            path.fail(self._state.now_ns, trouble)
            self._on_change(path)
