"""Gossip: every item reaches every member, once, at a bounded price."""

from mpreg_core import Published
from mpreg_node.kernel.actions import Transmit
from mpreg_testkit.conformance.report import NotConformingError
from mpreg_testkit.conformance.subject import HUB, Subject, most_of
from mpreg_testkit.sim.node import SimNode

NODES = 12
REACH_S = 30.0
MESSAGES = 20
COPIES_MAX = 8.0
"""Copies of one item on the wire per member, while nothing is lost."""

LARGE_BYTES = 60_000
MANY = 6
MANY_BYTES = 200_000
"""So many values of so many bytes are longer than a frame."""

MARK = "a-mark-that-is-found-in-frames"


def items_reach_all(subject: Subject) -> None:
    """A value that one member writes reaches all members, also if a tenth of all datagrams is lost."""
    for seed in subject.seeds:
        for loss in (0.0, 0.1):
            pool = subject.pool(NODES, seed, loss=loss)
            for number, node in enumerate(pool.ids[:5]):
                pool.put(node, f"k{number}", number)
            pool.expect(
                lambda p=pool: all(set(p.values(f"k{n}").values()) == {n} for n in range(5)),  # type: ignore[misc]
                REACH_S,
                f"five items at all {NODES} members in {REACH_S} s with {loss:.0%} loss",
            )


def messages_come_once(subject: Subject) -> None:
    """Without packet loss, every member gets a message once."""
    for seed in subject.seeds:
        pool = subject.pool(NODES, seed)
        pool.listen()
        pool.world.run(2)
        for number in range(5):
            pool.publish(pool.ids[number], f"topic.{number}", b"1")
        pool.world.run(REACH_S)
        seen: dict[tuple[str, str], int] = {}
        for node, event in pool.events(Published):
            seen[node, event.topic] = seen.get((node, event.topic), 0) + 1
        for node in pool.ids:
            for number in range(5):
                count = seen.get((node, f"topic.{number}"), 0)
                if count != 1:
                    raise NotConformingError("each message once at each member", f"{count} times at {node}", seed)


def messages_survive_loss(subject: Subject) -> None:
    """Every member gets every message, also if a tenth of all datagrams is lost."""
    pool = subject.pool(NODES, subject.seeds[0], loss=0.1)
    pool.listen()
    pool.world.run(2)
    for number in range(MESSAGES):
        pool.publish(pool.ids[number % NODES], f"topic.{number}", b"1")
    pool.expect(
        lambda: len({(node, event.topic) for node, event in pool.events(Published)}) == NODES * MESSAGES,
        REACH_S,
        f"{MESSAGES} messages at all {NODES} members in {REACH_S} s with 10% loss",
    )


def a_late_joiner_catches_up(subject: Subject) -> None:
    """A member that joins later gets all values."""
    for seed in subject.seeds:
        pool = subject.pool(5, seed)
        for number in range(20):
            pool.put("n01", f"late{number}", number)
        pool.world.run(5)
        pool.add("late", "cluster", HUB)
        pool.expect(
            lambda p=pool: all(p.values(f"late{n}")["late"] == n for n in range(20)),  # type: ignore[misc]
            REACH_S,
            f"twenty items at a late joiner in {REACH_S} s",
        )


def gaps_are_closed(subject: Subject) -> None:
    """After a partition, all members have what both halves wrote, and removed values stay removed."""
    for seed in subject.seeds:
        pool = subject.pool(NODES, seed)
        pool.put(HUB, "gone", 1)
        pool.expect(lambda p=pool: set(p.values("gone").values()) == {1}, REACH_S, "an item at all")  # type: ignore[misc]
        half = most_of(pool.ids)
        pool.world.network.partition(half)
        pool.put(half[0], "left", 1)
        pool.put(pool.ids[-1], "right", 2)
        pool.delete(half[0], "gone")
        pool.world.run(20)
        pool.world.network.heal()
        pool.expect(
            lambda p=pool: [set(p.values(k).values()) for k in ("left", "right", "gone")] == [{1}, {2}, {None}],  # type: ignore[misc]
            3 * REACH_S,
            "both halves' writes everywhere, and the removed item nowhere",
        )


def large_items_pass(subject: Subject) -> None:
    """An item that is far larger than a datagram reaches all members."""
    pool = subject.pool(5, subject.seeds[0])
    text = "x" * LARGE_BYTES
    pool.put("n01", "large", text)
    pool.expect(lambda: set(pool.values("large").values()) == {text}, REACH_S, f"an item of {LARGE_BYTES} bytes at all")


def many_items_pass(subject: Subject) -> None:
    """Values that are longer than a frame together reach all members, also one that joins later."""
    pool = subject.pool(4, subject.seeds[0])
    for number in range(MANY):
        pool.put("n01", f"many{number}", f"{number}" * MANY_BYTES)
        pool.world.run(0.5)
    pool.add("late", "cluster", HUB)
    pool.expect(
        lambda: all(None not in pool.values(f"many{n}").values() for n in range(MANY)),
        REACH_S,
        f"{MANY} items of {MANY_BYTES} bytes at all, also at a late joiner, in {REACH_S} s",
    )


def redundancy_is_bounded(subject: Subject) -> None:
    """An item is sent a few times for each member, and not once for each pair of members."""
    pool = subject.pool(NODES, subject.seeds[0])
    pool.world.run(10)
    copies = 0
    real = pool.world._transmit

    def counted(node: SimNode, action: Transmit) -> None:
        nonlocal copies
        copies += len(action.to) * action.frame.count(MARK.encode())
        real(node, action)

    pool.world._transmit = counted  # type: ignore[method-assign]
    pool.put("n01", "marked", MARK)
    pool.world.run(0.9)
    if copies > COPIES_MAX * NODES:
        raise NotConformingError(f"at most {COPIES_MAX:g} copies per member", f"{copies / NODES:.1f}", pool.seed)
