"""Checks of the contract that all machines share, whatever their family."""

import subprocess
import sys
from typing import Any

import msgspec
from msgspec import Struct

from mpreg_core import NS_PER_S, NodeId, ns
from mpreg_testkit.conformance.balancer_checks import digest_of_choices
from mpreg_testkit.conformance.extremes import held_by, hostile_messages, sizes
from mpreg_testkit.conformance.report import NoPoolError, NotApplicableError, NotConformingError
from mpreg_testkit.conformance.sources import impure_import
from mpreg_testkit.conformance.subject import HUB, POOL, Pool, Subject
from mpreg_testkit.conformance.watch import Watch, first_of

DIGEST_TIMEOUT_S = 120
GROWTH_BYTES = 24 * 1024
HOSTILE_GROWTH_BYTES = 12 * 1024
HOSTILE_ROUNDS = 3
CALLS_PER_S_MAX = 1_000
FILL_S, LEAK_S, LEAK_BYTES = 1_100, 300, 4 * 1024
"""After the first time, windows of a thousand samples are full. Then a machine grows by less than this."""

WAVES, WAVE_NODES = 3, 12
STAY_S = 10.0
"""Time for which a temporary member stays: all must learn of it, also by a slow strategy."""

FORGET_S = 60.0
"""Time after a member left for which a machine may still hold its id."""


def a_pool_forms(subject: Subject) -> None:
    """Five nodes that run it find each other. All other checks need this."""
    subject.pool(5, subject.seeds[0])


def purity(subject: Subject) -> None:
    """The strategy uses no clock, socket, thread, log, file or random number of its own."""
    free = Watch(subject.messages, subject.family)
    subject.pool(1, subject.seeds[0], watch=free)  # a plugin may import the machine now: an import opens files
    found = impure_import(type(free.machines[0]).__module__)
    if found is not None:
        raise NotConformingError("only what its context gives", f"{found.path.name}:{found.line} imports {found.name}")
    watch = Watch(subject.messages, subject.family, guarded=True)
    try:
        _busy(subject, watch, subject.seeds[0])
    except NoPoolError:
        _refuse(watch, "purity")  # this is why
        raise
    _refuse(watch, "purity")


def determinism(subject: Subject) -> None:
    """The same seed gives the same frames or choices, also if Python's hash seed differs."""
    seed, output = subject.seeds[0], "choices" if subject.family == "balancer" else "frames"
    first, second = digest_of(subject, seed), digest_of(subject, seed)
    if first != second:
        raise NotConformingError(f"the same {output} from the same seed", f"other {output} in the same process", seed)
    if not subject.name:
        raise NotApplicableError("tried in one process only: the strategy has no importable name")
    options = msgspec.json.encode(subject.options).decode()
    for hash_seed in ("1", "4242"):
        command = [sys.executable, "-m", "mpreg_testkit.conformance.digest", subject.name, options, str(seed)]
        done = subprocess.run(
            command,
            capture_output=True,
            text=True,
            check=False,
            timeout=DIGEST_TIMEOUT_S,
            env={"PYTHONHASHSEED": hash_seed, "PYTHONPATH": ":".join(path for path in sys.path if path)},
        )
        if done.returncode != 0:
            raise NotConformingError("a run in a process of its own", done.stderr.strip().rpartition("\n")[2], seed)
        if done.stdout.strip() != first:
            raise NotConformingError(
                f"the same {output} whatever the hash seed", f"other {output} with PYTHONHASHSEED={hash_seed}", seed
            )


def digest_of(subject: Subject, seed: int) -> str:
    """A hash over every frame of a busy run, or over the choices of a balancer."""
    if subject.family == "balancer":
        return digest_of_choices(subject, seed)
    pool = _busy(subject, None, seed)
    return pool.world.digest()


def _busy(subject: Subject, watch: Watch | None, seed: int) -> Pool:
    """A small pool that has something to do: writes, proposals, a crash, a return, a cut, a pause, a departure."""
    pool = subject.pool(5, seed, watch=watch, loss=0.05)
    for number, node in enumerate(pool.ids):
        pool.put(node, f"k{number}", "x" * (number * 500))
    pool.propose("n01", "p", 1)
    pool.propose("n02", "p", 2)
    pool.world.run(3)
    pool.world.crash("n03")
    pool.world.run(12)
    pool.world.start("n03")
    pool.world.run(8)
    pool.world.network.partition(("n01", "n02"))
    pool.world.run(12)
    pool.world.network.heal()
    pool.world.pause("n02")
    pool.world.run(5)
    pool.world.resume("n02")
    pool.world.run(8)
    pool.world.leave("n04")
    pool.world.run(5)
    return pool


def no_errors(subject: Subject) -> None:
    """It does not raise in normal operation."""
    _refuse(_watched(subject), "no errors")


def effects(subject: Subject) -> None:
    """It returns only effects that its family may use. Its messages are its own, and fit into a frame."""
    _refuse(_watched(subject), "effects")


def wire(subject: Subject) -> None:
    """Its messages have tags, are compact and frozen, and survive encoding and decoding."""
    for kind in subject.messages:
        config = kind.__struct_config__
        if not (config.array_like and config.frozen and config.tag is not None):
            raise NotConformingError("messages with array_like, frozen and a tag", f"{kind.__name__} lacks one of them")
    tags = [kind.__struct_config__.tag for kind in subject.messages]
    if len(set(tags)) != len(tags):
        raise NotConformingError("a tag of its own for each message", f"the tags {tags}")
    _refuse(_watched(subject), "wire")


def deadlines(subject: Subject) -> None:
    """It works if a deadline comes early, late or twice. Afterwards, the next deadline is in the future."""
    watch = Watch(subject.messages, subject.family)
    pool = _busy(subject, watch, subject.seeds[0])
    now_ns = pool.world.now_ns
    for machine in watch.machines:
        for at_ns in (now_ns, now_ns, now_ns + 1, now_ns + 3600 * NS_PER_S, now_ns + 3600 * NS_PER_S):
            watch.call(machine, "on_deadline", at_ns)
    _refuse(watch, "deadlines")
    machine, at_ns, calls = watch.machines[0], now_ns + 3601 * NS_PER_S, 0
    end_ns = at_ns + 10 * NS_PER_S
    while (due := machine.next_deadline()) is not None and due <= end_ns:
        watch.call(machine, "on_deadline", max(at_ns, due))
        at_ns, calls = max(at_ns, due), calls + 1
        if calls > 10 * CALLS_PER_S_MAX:
            raise NotConformingError(f"at most {CALLS_PER_S_MAX} deadlines a second when idle", "more")


def hostile_input(subject: Subject) -> None:
    """Hostile input neither makes it raise nor makes its memory grow."""
    if not subject.messages:
        raise NotApplicableError("it has no messages")
    watch = Watch(subject.messages, subject.family)
    pool = subject.pool(4, subject.seeds[0], watch=watch)
    pool.world.run(2)
    machine, now_ns = watch.machines[0], pool.world.now_ns
    grown: list[int] = []
    for _ in range(HOSTILE_ROUNDS):
        for sender, message in hostile_messages(subject.messages, (HUB, "n01"), seed=len(grown)):
            now_ns += ns(0.001)
            try:
                watch.call(machine, "on_message", now_ns, sender, message)
            except Exception as error:
                raise NotConformingError(
                    "hostile messages to be dropped", f"{message!r:.200} from {sender} raised {error!r:.120}"
                ) from error
            if (due := machine.next_deadline()) is not None and due <= now_ns:
                watch.call(machine, "on_deadline", now_ns)
        grown.append(sizes(machine))
    for rule in ("effects", "wire"):
        _refuse(watch, rule)
    if grown[-1] > grown[-2] * 1.1 + HOSTILE_GROWTH_BYTES:
        raise NotConformingError("bounded collections", f"the machine grows: {grown} bytes after each round")


def options(subject: Subject) -> None:
    """It rejects unknown options, and each option has a default and a description. No allowed number breaks it."""
    kind = subject.spec.options
    config = kind.__struct_config__
    if not (config.frozen and config.forbid_unknown_fields):
        raise NotConformingError("options with frozen=True, kw_only=True, forbid_unknown_fields=True", kind.__name__)
    try:
        made = kind()
    except TypeError as error:
        raise NotConformingError("a default for every option", str(error)) from error
    text = kind.__doc__ if "__doc__" in kind.__dict__ else ""
    for name in kind.__struct_fields__:
        if f"`{name}`" not in (text or ""):
            raise NotConformingError(f"the docstring of {kind.__name__} to describe `{name}`", "it does not")
        value = getattr(made, name)
        if isinstance(value, int | float) and not isinstance(value, bool):
            for extreme in (-1, 0, 10**12, float("inf")):
                _try_option(subject, name, extreme)


def _try_option(subject: Subject, name: str, value: Any) -> None:
    try:
        chosen: Struct = msgspec.convert({name: value}, subject.spec.options, strict=False)
    except msgspec.ValidationError, ValueError:
        return
    try:
        if subject.family == "balancer":
            digest_of_choices(Subject(subject.spec, chosen), 1)
        else:
            Subject(subject.spec, chosen).pool(3, 1).world.run(3)
    except NotConformingError:
        return  # the value is useless but valid, which is the operator's choice
    except Exception as error:
        raise NotConformingError(f"{name}={value!r} to work or to be refused", f"{error!r:.200}") from error


def churn(subject: Subject) -> None:
    """It forgets members that have left."""
    watch = Watch(subject.messages, subject.family)
    pool = subject.pool(3, subject.seeds[0], watch=watch)
    machine, grown, gone = watch.machines[0], [], set[NodeId]()
    for wave in range(WAVES):
        guests = [f"w{wave}-{number:02}" for number in range(WAVE_NODES)]
        for node in guests:
            pool.add(node, "cluster", HUB)
        pool.world.run(STAY_S)
        for node in guests:
            pool.request(HUB, node)
        pool.world.run(1)
        for node in guests:
            pool.world.leave(node)
        pool.expect(lambda: not set(pool.alive()) & set(guests), 10, f"{WAVE_NODES} members to leave")  # noqa: B023
        for node in guests:
            del pool.world.nodes[node]
            pool.ids.remove(node)
        gone |= set(guests)
        pool.world.run(5)
        grown.append(sizes(machine))
    if grown[-1] > grown[0] * 1.5 + GROWTH_BYTES:
        raise NotConformingError("no trace of members that left", f"the machine grows: {grown} bytes after each wave")
    pool.world.run(FORGET_S)
    items = pool.world.nodes[HUB].core.state.stacks[POOL].items  # the core remembers departed members here
    named = {found for found in held_by(machine, but=(items,)) if isinstance(found, str)} & gone
    if named and (subject.family != "consensus" or named == gone):  # a log may name some until it is cut
        what = f"{len(named)} of {len(gone)} ids, such as {min(named)!r}, {FORGET_S:.0f} s after the last one left"
        raise NotConformingError("no trace of members that left", f"the machine still holds {what}")


def a_long_life(subject: Subject) -> None:
    """Its memory does not grow under a long, steady workload."""
    watch = Watch(subject.messages, subject.family)
    pool = subject.pool(2, subject.seeds[0], watch=watch)
    grown: list[int] = []
    for seconds in (FILL_S, LEAK_S):
        for _ in range(seconds):
            pool.request(HUB, "n01")
            pool.world.run(1)
        grown.append(sizes(watch.machines[0]))
    if grown[1] > grown[0] + LEAK_BYTES:
        raise NotConformingError("bounded collections", f"the machine grew from {grown[0]} to {grown[1]} bytes")


def snapshot(subject: Subject) -> None:
    """Its snapshot is a Struct of bounded size that can be encoded. Taking a snapshot changes nothing."""
    watch = _watched(subject)
    for machine in watch.machines:
        before = machine.next_deadline()
        first, second = machine.snapshot(), machine.snapshot()
        watch.look_at_snapshot(first)
        if first != second or machine.next_deadline() != before:
            raise NotConformingError("a read-only snapshot", f"two in a row differ: {first!r:.100}, {second!r:.100}")
    _refuse(watch, "snapshot")


def _watched(subject: Subject) -> Watch:
    if not subject.watched:
        watch = Watch(subject.messages, subject.family)
        for seed in subject.seeds:
            _busy(subject, watch, seed)
        subject.watched.append(watch)
    return subject.watched[0]


def _refuse(watch: Watch, rule: str) -> None:
    breach = first_of(watch.breaches, rule)
    if breach is not None:
        raise NotConformingError(f"the rule {rule!r} to hold", breach)
