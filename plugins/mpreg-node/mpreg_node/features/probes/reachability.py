"""Probes of the members' ports, by UDP and TCP, and the fallback from UDP to TCP.

A failure detector uses one port, and SWIM also asks by TCP. So all members look alive if a firewall drops UDP or closes
another port. Ordinary traffic is the usual proof: a path is probed only if datagrams got no answer, or something
failed on it.

A test sends probes on the path, and control probes by TCP to another port. The path counts as broken only if the member
answered several control probes in turn, and too few on the path. So a member that is slow, frozen or dead breaks no
path. A UDP probe needs both directions, and both ends test, so both fall back if one direction is blocked.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import NamedTuple

from msgspec import Struct

from mpreg_core.contracts.members import Member
from mpreg_core.frames.codec import FrameEncoder
from mpreg_core.ids import Lane, NodeId, Plane
from mpreg_core.limits import PATH_TESTS_MAX
from mpreg_core.names import Endpoint
from mpreg_core.units import NEVER_NS, NS_PER_MS, NS_PER_S
from mpreg_node.features.probes.latency import LatencyProbe
from mpreg_node.features.probes.links import LinkProbe
from mpreg_node.features.probes.messages import UDP_PLANES, PathDoubted, Probe, ProbeAck
from mpreg_node.kernel.actions import Transmit
from mpreg_node.kernel.paths import Path
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import Timer
from mpreg_node.wire.channels import PROBE_CHANNEL

STEP_NS = 400 * NS_PER_MS
"""Between two probes of a test."""

CONTROLS = 3
SILENT_NS: dict[Lane, int] = {"datagram": 3 * NS_PER_S // 2, "stream": 4 * NS_PER_S}
"""A path is broken if it was silent for this time, while `CONTROLS` control probes were answered."""

TEST_NS = 12 * NS_PER_S
"""A test without a result ends after this time: the member does not answer at all, which is for the detector."""

ANSWER_NS = NS_PER_S
"""A sent datagram counts as answered if one arrives from the same port later, or did within this time before."""

QUIET_NS = 30 * NS_PER_S
"""Gossip and engines send datagrams that need no answer. One of these paths is tested in this time."""

PROVED_NS = 4 * NS_PER_S
"""A path that has answered is not tested again for this time, unless something fails on it."""

DOUBTED_ACKS = 4
"""Answers that a UDP path needs if something has failed on it, even a probe. One would not show heavy loss."""

RECOVERY_ACKS = 8
"""Consecutive answers after which a UDP path works again. A path that loses most datagrams stays on TCP."""

REPORT_NS = 3 * NS_PER_S
"""Time after which blocked UDP is reported. A short burst of losses is not a firewall."""

CLOSED_REPORT_NS = 6 * NS_PER_S
"""Lifetime of a member's report that a port of this node is closed. It repeats the report every few seconds."""

GUEST_NS, GUESTS_MAX = 60 * NS_PER_S, 16
"""For how long, and for how many tools at once, a token of `WhoIsThere` allows probes by UDP."""


NAMED_MAX = 3


class PathFailure(NamedTuple):
    """Blocked UDP (`datagram`) at this node, or a TCP failure (`stream`) with the node `where`.

    `peers` are the other ends of the paths, and `ports` are those that do not answer.
    """

    lane: Lane
    where: NodeId
    what: str
    since_ns: int
    peers: Sequence[NodeId]
    ports: Sequence[Endpoint] = ()


@dataclass(slots=True)
class PathTest:
    """The probes of a path carry `token`, the control probes one more. `port` is where the member listened then.

    The path passes when `acks` reaches `acks_needed`.
    """

    token: int
    port: Endpoint
    begun_ns: int
    due_ns: int
    controls: int = 0
    awaits_control: bool = False
    broken_ns: int = 0
    acks: int = 0
    acks_needed: int = 1
    is_silent: bool = True


class Reachability(Timer):
    """Tests network paths. `_open` are the tests in progress; `_broken` have failed, and repeat until they pass."""

    def __init__(self, state: NodeState) -> None:
        self._state = state
        self._paths = state.paths
        self._rng = state.stream("paths")
        self._encode = FrameEncoder(PROBE_CHANNEL, state.id).encode
        self._waiting: dict[Path, bool] = {}  # whether the member is to test the reverse path
        self._open: dict[Path, PathTest] = {}
        self._broken: dict[Path, PathTest] = {}
        self._tokens: dict[int, Path] = {}
        self._proved_ns: dict[Path, int] = {}
        self._reported_closed: dict[
            Path, tuple[int, int]
        ] = {}  # who finds a port of this node closed: since, and lately
        self._tool_tokens: dict[int, int] = {}
        self._quiet_ns = 0
        self.latency = LatencyProbe(state, self._member)
        self.links = LinkProbe(state, self._send)

    # which paths to test

    def look(self) -> None:
        """Every few seconds: test what is in doubt, and try broken paths again."""
        paths, now_ns = self._paths, self._state.now_ns
        self._find_unanswered()
        self.latency.look()
        if self._proved_ns:
            self._proved_ns = {path: at_ns for path, at_ns in self._proved_ns.items() if now_ns - at_ns < PROVED_NS}
        if self._reported_closed:
            self._reported_closed = {
                path: times for path, times in self._reported_closed.items() if now_ns - times[1] < CLOSED_REPORT_NS
            }
        for path in list(islice(self._broken, PATH_TESTS_MAX)):
            self._retry(path)
        if paths.doubted:
            self._waiting |= dict.fromkeys(paths.doubted, True)
            paths.doubted.clear()
        if self._waiting:
            self._begin()
        self.links.look()

    def measure(self, node: NodeId) -> None:
        """Measure the link to a node, if it is a member that answers probes."""
        if (member := self._member(node)) is not None:
            self.links.watch(member)

    def _find_unanswered(self) -> None:
        paths, now_ns = self._paths, self._state.now_ns
        for (node, plane), sent_ns in list(paths.sent.items()):
            is_answered = paths.heard.get((node, plane), -NEVER_NS) >= sent_ns - ANSWER_NS
            if not is_answered and now_ns - sent_ns < STEP_NS:
                continue
            del paths.sent[node, plane]
            if not is_answered and (plane == "membership" or self._quiet_ns <= now_ns):
                self._waiting.setdefault(Path(node, plane, "datagram"), False)
                if plane != "membership":
                    self._quiet_ns = now_ns + QUIET_NS
        paths.heard = {port: at_ns for port, at_ns in paths.heard.items() if now_ns - at_ns < 2 * ANSWER_NS}

    def _member(self, node: NodeId) -> Member | None:
        """A member that is present, and is reached over sockets."""
        state = self._state
        for stack in state.lowest_first():
            member = stack.table.member(node) if stack.tier not in state.settings.relays and node != state.id else None
            if member is not None and member.status in ("alive", "suspect"):
                return member
        return None

    def _begin(self) -> None:
        now_ns = self._state.now_ns
        while self._waiting and len(self._open) < PATH_TESTS_MAX:
            path = next(iter(self._waiting))
            is_mutual, member = self._waiting.pop(path), self._member(path.node)
            needs_all_acks = is_mutual and path.lane == "datagram"
            is_known = path in self._open or path in self._broken or (path in self._proved_ns and not is_mutual)
            is_unused = path.lane == "datagram" and not self._state.settings.sends_datagrams
            if is_known or is_unused or member is None or not member.address.port(path.plane):
                continue
            token = 2 * self._rng.getrandbits(30)
            test = self._open[path] = PathTest(token, _port(member, path.plane), now_ns, now_ns + STEP_NS)
            self._tokens[token], test.acks_needed = path, DOUBTED_ACKS if needs_all_acks else 1
            self._send(test.port, path.plane, path.lane, Probe(token, path.plane))
            if member.region != self._state.settings.region and (is_mutual or path.plane == "membership"):
                self.links.watch(member)  # few links cross regions, so the first sign is enough
            if is_mutual:
                self._control(member, path, PathDoubted(path.plane, path.lane))
        self.due_ns = min((test.due_ns for test in self._open.values()), default=NEVER_NS)

    # a test

    def on_deadline(self) -> None:
        """Take the next step of each test whose probe has no answer."""
        now_ns = self._state.now_ns
        for path, test in list(self._open.items()):
            if test.due_ns > now_ns:
                continue
            member = self._member(path.node)
            if member is None or now_ns - test.begun_ns > TEST_NS or _port(member, path.plane) != test.port:
                self._end(path)
            elif test.controls >= CONTROLS and now_ns - test.begun_ns >= SILENT_NS[path.lane]:
                self._break(path, member)
            else:
                test.due_ns = now_ns + STEP_NS
                self.links.watch(member)
                if path.lane == "datagram":
                    test.acks_needed = DOUBTED_ACKS
                if test.awaits_control and self.latency.watch(member, test.begun_ns):
                    self._waiting.setdefault(Path(member.id, "membership", "stream"), False)
                self._send(test.port, path.plane, path.lane, Probe(test.token, path.plane))
                if not test.awaits_control and test.controls < CONTROLS:
                    test.awaits_control = True
                    self._control(member, path, Probe(test.token + 1, _control_plane(path)))
        self._begin()

    def _break(self, path: Path, member: Member) -> None:
        """A firewall seldom concerns one path: test the member's other ports, and this port of the other members."""
        test = self._broken[path] = self._open.pop(path)
        test.broken_ns = self._state.now_ns
        test.acks, test.acks_needed = 0, RECOVERY_ACKS if path.lane == "datagram" else 1
        self._control(member, path, PathDoubted(path.plane, path.lane, is_closed=True))
        if path.lane == "datagram":
            is_first = not any(each.plane == path.plane and each != path for each in self._broken)
            self._paths.by_stream.add(test.port)
            more = [path._replace(lane="stream"), *(path._replace(plane=plane) for plane in UDP_PLANES)]
            for stack in self._state.lowest_first() if is_first else ():
                more += [path._replace(node=each.id) for each in stack.table.present()]
            for each in more:
                self._waiting.setdefault(each, False)

    def _retry(self, path: Path) -> None:
        """Broken paths take turns. That to a failed member is kept, so that the detector finds it again by TCP."""
        test = self._broken[path] = self._broken.pop(path)
        known, member = self._state.member(path.node), self._member(path.node)
        if known is None or known.status == "left" or _port(known, path.plane) != test.port:
            self._end(path)
        elif member is not None:
            test.acks = 0
            self._send(test.port, path.plane, path.lane, Probe(test.token, path.plane))
            if path.lane == "stream":
                self._control(member, path, PathDoubted(path.plane, path.lane, is_closed=True))
        elif known.status != "failed" or path.lane == "stream":
            self._end(path)

    def _end(self, path: Path) -> None:
        test = self._open.pop(path, None) or self._broken.pop(path)
        self._tokens.pop(test.token, None)
        if path.lane == "datagram":
            self._paths.by_stream.discard(test.port)

    def _control(self, member: Member, path: Path, message: Struct) -> None:
        plane = _control_plane(path)
        self._send(_port(member, plane), plane, "stream", message)

    def _send(self, to: Endpoint, plane: Plane, lane: Lane, message: Struct) -> None:
        """On this very lane: a probe never falls back."""
        self._state.actions.append(Transmit((to,), plane, lane, self._encode(message)))

    # messages

    def expect_guest(self, token: int) -> None:
        """A tool such as `mpreg network-test` has asked by stream who is here. It may probe UDP with that token."""
        self._tool_tokens[token] = self._state.now_ns + GUEST_NS
        if len(self._tool_tokens) > GUESTS_MAX:
            del self._tool_tokens[next(iter(self._tool_tokens))]

    def on_probe(self, source: NodeId, sender: Endpoint, probe: Probe) -> None:
        """The sender of a datagram may be forged, so a member gets the answer at its own address."""
        state, ack = self._state, ProbeAck(probe.token)
        if state.sender_plane is not None:
            self._send(sender, state.sender_plane, "stream", ack)
        elif state.settings.sends_datagrams and (member := state.member(source)) is not None:
            self.links.on_datagram(source)
            self._send(_port(member, probe.plane), probe.plane, "datagram", ack)
        elif self._tool_tokens.get(probe.token, 0) > state.now_ns:
            self._send(sender, probe.plane, "datagram", ack)

    def on_ack(self, source: NodeId, _: Endpoint, ack: ProbeAck) -> None:
        """A probe or a control probe was answered."""
        self.latency.on_ack(source, ack.token)
        self.links.on_ack(source, ack.token)
        path = self._tokens.get(ack.token & ~1)
        if path is None or path.node != source:
            return
        test = self._open.get(path) or self._broken[path]
        if ack.token & 1:
            test.controls, test.awaits_control = test.controls + test.awaits_control, False
            return
        test.acks, test.is_silent = test.acks + 1, False
        if test.acks < test.acks_needed:
            self._send(test.port, path.plane, path.lane, Probe(test.token, path.plane))
        else:
            was_broken = path in self._broken
            self._end(path)
            self._proved_ns[path] = self._state.now_ns
            if was_broken and len(self._broken) >= PATH_TESTS_MAX:  # the others need not wait for their turn
                self._retry(next(iter(self._broken)))
            self._begin()

    def on_doubted(self, source: NodeId, _: Endpoint, report: PathDoubted) -> None:
        """Test the reverse path of a member that reports trouble reaching this node."""
        if self._state.sender_plane is None or self._member(source) is None:
            return
        path, now_ns = Path(source, report.plane, report.lane), self._state.now_ns
        if report.is_closed and report.lane == "stream":
            self._reported_closed[path] = self._reported_closed.get(path, (now_ns,))[0], now_ns
        self._waiting.setdefault(path, False)
        self._begin()

    # the result

    def failures(self) -> list[PathFailure]:
        """The paths between this node and live members that do not work. If TCP fails, too, UDP is left out."""
        state, closed, blocked = self._state, dict[NodeId, list[Path]](), list[Path]()
        for path, test in sorted(self._broken.items()):
            if self._member(path.node) is None:
                continue
            if path.lane == "stream":
                closed.setdefault(path.node, []).append(path)
            elif state.now_ns - test.broken_ns >= REPORT_NS and path._replace(lane="stream") not in self._broken:
                blocked.append(path)
        found = [self._closed(node, paths) for node, paths in closed.items()]
        if self._reported_closed:
            own, since_ns = state.settings.address, min(since_ns for since_ns, _ in self._reported_closed.values())
            by_plane = {path.plane: Endpoint(own.host, own.port(path.plane)) for path in self._reported_closed}
            found.append(_closed_ports(state.id, by_plane, [path.node for path in self._reported_closed], since_ns))
        if blocked:
            ports = ", ".join(
                sorted({f"{self._broken[path].port.port} ({path.plane})" for path in blocked})[:NAMED_MAX]
            )
            between = f"between {state.id} and {_listed(path.node for path in blocked)}"
            fault = "gets no response" if all(self._broken[it].is_silent for it in blocked) else "loses datagrams"
            what = f"UDP {fault} {between} on port {ports}; TCP works, and is used instead"
            tests, peers = [self._broken[it] for it in blocked], [it.node for it in blocked]
            since_ns = min(it.begun_ns for it in tests)
            found.append(PathFailure("datagram", state.id, what, since_ns, peers, [it.port for it in tests]))
        return found

    def unresponsive(self) -> list[PathFailure]:
        """Some of the members that answer late or not at all, although no port of theirs is closed."""
        late = (each for each in self.latency.late() if Path(each[0], "membership", "stream") not in self._broken)
        return [PathFailure("stream", *each, [self._state.id]) for each in islice(late, NAMED_MAX)]

    def _closed(self, node: NodeId, paths: list[Path]) -> PathFailure:
        ports = {path.plane: self._broken[path].port for path in paths}
        since_ns = min(self._broken[path].begun_ns for path in paths)
        return _closed_ports(node, ports, [self._state.id], since_ns)


def _closed_ports(node: NodeId, ports: dict[Plane, Endpoint], peers: Sequence[NodeId], since_ns: int) -> PathFailure:
    named = ", ".join(f"{port} ({plane})" for plane, port in sorted(ports.items()))
    what = f"{_listed(peers)} cannot reach node {node} at {named}"
    return PathFailure("stream", node, what, since_ns, peers, list(ports.values()))


def _listed(nodes: Iterable[NodeId]) -> str:
    names = sorted({*nodes})
    return ", ".join(names[:NAMED_MAX]) + (f" and {len(names) - NAMED_MAX} more" if len(names) > NAMED_MAX else "")


def _port(member: Member, plane: Plane) -> Endpoint:
    return Endpoint(member.address.host, member.address.port(plane))


def _control_plane(path: Path) -> Plane:
    return "gossip" if (path.plane, path.lane) == ("membership", "stream") else "membership"
