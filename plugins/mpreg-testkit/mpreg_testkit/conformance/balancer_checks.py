"""Checks of balancers. They call the machine directly, with random inputs that include the contract's edge cases."""

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from hashlib import sha256
from math import inf
from random import Random
from typing import get_args

from mpreg_core import (
    NS_PER_MS,
    NS_PER_S,
    Affinity,
    Balancer,
    CallOutcome,
    CandidateState,
    ContractViolationError,
    Refusal,
)
from mpreg_node.features.requests.balancing.guard import HOLD_NS, check_choice, checked_rank
from mpreg_testkit.conformance.balancer_inputs import FakeCall, FakeCandidate, FakeRequest, balancer_context
from mpreg_testkit.conformance.extremes import sizes
from mpreg_testkit.conformance.report import NotApplicableError, NotConformingError
from mpreg_testkit.conformance.sources import impure_import
from mpreg_testkit.conformance.subject import Subject
from mpreg_testkit.conformance.watch import ImpureError, Watch
from mpreg_testkit.sim.watchdog import watched

CASES = 400
ASK_AGAIN_NS = 25 * NS_PER_MS
STUCK_S = 3.0

SHARE_REQUESTS, SHARE_TOLERANCE = 2_000, 0.05

FILL_CASES, GROWTH_CASES, GROWTH_BYTES = 6_000, 3_000, 16 * 1024
"""After the first cases, a cache of a few thousand entries is full. Then a machine grows by less than this."""

INDEX_SHARE = 0.2
"""A full index of prefixes varies by this share, as its tables are resized. An unbounded one grows by half."""

OPEN_CALLS_MAX = 16

OBSERVER_METHODS = ("on_start", "on_first_item", "on_end")

REGIONS = ("here", "here", "near", "far")
"""By level."""

STATES: tuple[CandidateState, ...] = ("free", "free", "congested", "full")

Case = tuple[int, FakeRequest, tuple[FakeCandidate, ...]]
"""The arguments of `choose`."""


def choices_are_candidates(subject: Subject) -> None:
    """`choose` returns a candidate, None or a declared refusal, also without tags, headers, load or latencies."""
    for seed in subject.seeds:
        with _running(subject, seed) as run:
            for case in run.cases():
                choice = run.machine.choose(*case)
                try:
                    check_choice(choice, case[2], may_refuse=getattr(subject.spec, "may_refuse", False))
                except ContractViolationError as error:
                    got = f"{choice!r:.80}: {error.message}" if isinstance(choice, Refusal) else f"{choice!r:.80}"
                    raise NotConformingError("one of the candidates or None", got, seed) from error


def ranks_are_numbers(subject: Subject) -> None:
    """`rank` returns a number that is not NaN."""
    for seed in subject.seeds:
        with _running(subject, seed) as run:
            for now_ns, request, _ in run.cases():
                rank = run.machine.rank(now_ns, request)
                try:
                    checked_rank(rank)
                except ContractViolationError as error:
                    raise NotConformingError("a number that can be ordered", f"{rank!r:.80}", seed) from error


def inputs_stay_unchanged(subject: Subject) -> None:
    """It changes neither the request nor the candidates."""
    with _running(subject, subject.seeds[0]) as run:
        for now_ns, request, candidates in run.cases(CASES // 4):
            before = [(it, name, repr(value)) for it in (request, *candidates) for name, value in vars(it).items()]
            run.machine.choose(now_ns, request, candidates)
            run.machine.rank(now_ns, request)
            for it, name, value in before:
                if repr(getattr(it, name)) != value:
                    raise NotConformingError("it to only read its inputs", f"a change of `{name}`", run.seed)


def idle_instances_get_work(subject: Subject) -> None:
    """If all candidates are idle, it starts or refuses a request within 2 s. Else a node lets it hold none."""
    for seed in subject.seeds:
        with _running(subject, seed) as run:
            for now_ns, request, candidates in run.cases(apart_ns=HOLD_NS, load=_make_idle):
                moments = range(now_ns, now_ns + HOLD_NS, ASK_AGAIN_NS)
                if all(run.machine.choose(at_ns, request, candidates) is None for at_ns in moments):
                    regions = ", ".join(dict.fromkeys(it.region for it in candidates))
                    got = f"None for {HOLD_NS // NS_PER_S} s, with candidates in the regions {regions}"
                    raise NotConformingError("one of the idle candidates", got, seed)


def shares_are_followed(subject: Subject) -> None:
    """With `follows_shares`, idle candidates get their shares of the requests."""
    if not getattr(subject.spec, "follows_shares", False):
        raise NotApplicableError("it does not declare follows_shares")
    candidates = (
        FakeCandidate("small", share=0.2),
        FakeCandidate("large", capacity=3.0, weight=3.0, share=0.6),
        FakeCandidate("near", "near", level=2, share=0.2),
        FakeCandidate("far", "far", level=3, share=0.0),
    )
    with _running(subject, subject.seeds[0]) as run:
        counts = Counter[object]()
        for now_ns, request, _ in run.cases(SHARE_REQUESTS, size=1):
            request.key = 0
            counts[run.machine.choose(now_ns, request, candidates)] += 1
    for it in candidates:
        if abs((got := counts[it] / SHARE_REQUESTS) - it.share) > SHARE_TOLERANCE:
            raise NotConformingError(f"a candidate to get its share of {it.share:.0%}", f"{got:.0%}", run.seed)


def calls_are_observed(subject: Subject) -> None:
    """With `observes_calls`, it takes any outcome, and calls that it has not chosen or that have no item."""
    if not getattr(subject.spec, "observes_calls", False):
        raise NotApplicableError("it does not declare observes_calls")
    for seed in subject.seeds:
        with _running(subject, seed) as run:
            if not any(hasattr(run.machine, it) for it in OBSERVER_METHODS):
                raise NotConformingError(f"one of the methods {', '.join(OBSERVER_METHODS)}", "none", seed)
            run.play()


def memory_is_bounded(subject: Subject) -> None:
    """Its memory does not grow with the requests, keys and candidates that it has seen."""
    with _running(subject, subject.seeds[0]) as run:
        run.play(FILL_CASES, size=3)
        before = sizes(run.machine)
        run.play(GROWTH_CASES, size=3)
        allowed = GROWTH_BYTES + (INDEX_SHARE * before if getattr(subject.spec, "uses_affinity", False) else 0)
        if (grown := sizes(run.machine) - before) > allowed:
            raise NotConformingError("it to forget", f"{grown} more bytes after {GROWTH_CASES} more requests", run.seed)


def purity(subject: Subject) -> None:
    """The strategy uses no clock, socket, thread, log, file or random number of its own."""
    with _running(subject, subject.seeds[0]) as run:  # a plugin may import the machine now: an import opens files
        if (found := impure_import(type(run.machine).__module__)) is not None:
            got = f"{found.path.name}:{found.line} imports {found.name}"
            raise NotConformingError("only what its context gives", got)
        try:
            with Watch((), "balancer", guarded=True).guard():
                run.machine = subject.create(balancer_context(run.seed))
                run.play()
        except ImpureError as error:
            raise NotConformingError("only what its context gives", f"a call of {error}") from None


def digest_of_choices(subject: Subject, seed: int) -> str:
    """Return a hash over the choices and ranks of a run."""
    with _running(subject, seed) as run:
        return sha256(repr(run.play()).encode()).hexdigest()


def _make_idle(rng: Random, now_ns: int, candidate: FakeCandidate) -> None:
    candidate.latency_ns = rng.choice((0.0, 1e5, 5e7, 2e10))
    candidate.latencies_ns = (round(candidate.latency_ns),) * rng.choice((1, 3, 64)) if candidate.latency_ns else ()
    candidate.progress_ns = rng.choice((0, now_ns))
    candidate.has_erred = rng.random() < 0.1


def _make_busy(rng: Random, now_ns: int, candidate: FakeCandidate) -> None:
    _make_idle(rng, now_ns, candidate)
    candidate.state = rng.choice(STATES)
    limit, is_full = candidate.limit or 50, candidate.state == "full"
    candidate.in_flight = limit if is_full else rng.choice((0, rng.randrange(limit)))
    candidate.unanswered = rng.randint(0, candidate.in_flight)
    candidate.waiting = rng.choice((0, 3)) if is_full else 0


@dataclass
class _Run:
    """A machine and its inputs. `progress` counts the cases, for the watchdog."""

    machine: Balancer
    seed: int
    spec: object
    progress: int = 0
    open_calls: dict[FakeCall, bool] = field(default_factory=dict)  # True once it has had its first item

    def cases(
        self,
        count: int = CASES,
        *,
        size: int = 0,
        apart_ns: int = NS_PER_S // 2,
        load: Callable[[Random, int, FakeCandidate], None] = _make_busy,
    ) -> Iterator[Case]:
        """Yield inputs. As in a node, a tuple of candidates serves several requests while its counts change."""
        rng, details = Random(f"{self.seed}/{self.progress}"), Random(f"{self.seed}/{self.progress}/details")
        for number in range(count):
            self.progress += 1
            now_ns = 10 * NS_PER_S + self.progress * apart_ns
            if number % 4 == 0:
                candidates = _candidates(rng, size or rng.choice((1, 2, 3, 12)))
            for it in candidates:
                load(rng, now_ns, it)
            yield now_ns, self._with_details(details, _request(rng, now_ns)), candidates

    def _with_details(self, rng: Random, request: FakeRequest) -> FakeRequest:
        """Add an id, a caller, a size, and what the spec declares."""
        request.id, request.size = f"hub/{self.progress}", rng.choice((0, 100, 1 << 30))
        request.caller = rng.choice(("", "alice", f"user-{rng.getrandbits(32):08x}"))
        for name in getattr(self.spec, "http_headers", ()):
            if (value := rng.choice((None, "", "here", "far", f"{rng.getrandbits(32):08x}"))) is not None:
                request.headers = {**request.headers, name.lower(): value}
        if getattr(self.spec, "uses_affinity", False) and rng.random() < 0.9:
            count, shared = rng.choice((0, 8, 64, 64)), rng.choice((0, 0, 4))
            prefixes = ((64 * n + 64, f"{n if n < shared else rng.getrandbits(48):012x}") for n in range(count))
            request.affinity = Affinity(64 * count + rng.choice((0, 50)), tuple(prefixes))
        return request

    def play(self, count: int = CASES, size: int = 0) -> list[tuple[object, float]]:
        """Return the id of the choice and the rank for each of some cases. An observer hears of their calls."""
        results: list[tuple[object, float]] = []
        rng = Random(f"{self.seed}/{self.progress}/calls")
        for now_ns, request, candidates in self.cases(count, size=size):
            chosen = getattr(self.machine.choose(now_ns, request, candidates), "id", None)
            results.append((chosen, self.machine.rank(now_ns, request)))
            if getattr(self.spec, "observes_calls", False) and (chosen is not None or rng.random() < 0.1):
                self._observe(rng, FakeCall(request, chosen or candidates[-1].id, now_ns))
        return results

    def _observe(self, rng: Random, call: FakeCall) -> None:
        """Start a call, and let some of the open ones go on."""
        now_ns, self.open_calls[call] = call.started_ns, False
        self._tell("on_start", now_ns, call)
        for it, has_item in list(self.open_calls.items()):
            outcome = rng.choice(get_args(CallOutcome))
            is_ending = rng.random() < 0.2 or len(self.open_calls) > OPEN_CALLS_MAX
            if not has_item and rng.random() < 0.5:
                self.open_calls[it] = True
                self._tell("on_first_item", now_ns, it, max(1, now_ns - it.started_ns))
            if is_ending:
                del self.open_calls[it]
                self._tell("on_end", now_ns, it, outcome)

    def _tell(self, method: str, *arguments: object) -> None:
        if (function := getattr(self.machine, method, None)) is not None:
            function(*arguments)


@contextmanager
def _running(subject: Subject, seed: int) -> Iterator[_Run]:
    """Create a machine. Raises `RunawayError` if one of its calls does not return."""
    run = _Run(subject.create(balancer_context(seed)), seed, subject.spec)
    with watched(run, STUCK_S):
        yield run


def _request(rng: Random, now_ns: int) -> FakeRequest:
    return FakeRequest(
        key=rng.choice((0, 0, rng.getrandbits(63))),
        priority=rng.choice((0, 0, 1, -1, 9)),
        headers=rng.choice(({}, {"tenant": f"t{rng.getrandbits(32)}"}, {"tenant": ""})),
        since_ns=now_ns - rng.choice((0, 0, NS_PER_S)),
        deadline_ns=now_ns + rng.choice((3, 30)) * NS_PER_S,
        expected_wait_ns=rng.choice((0.0, 1e6, 5e9)),
    )


def _candidates(rng: Random, size: int) -> tuple[FakeCandidate, ...]:
    found = tuple(
        FakeCandidate(
            id=f"i{rng.getrandbits(40):010x}",
            region=REGIONS[level],
            zone=rng.choice(("", f"zone-{level}")),
            level=level,
            rtt_ns=rng.choice((level * 4e7, inf)) if level else 0.0,
            tags=rng.choice(({}, {"version": "2"})),
            load=rng.choice(({}, {"load": 0.0}, {"load": 1.0, "queue": 1e6})),
            capacity=(capacity := rng.choice((1.0, 100.0))),
            weight=capacity * rng.choice((1.0, 0.05)),
            ramp=rng.choice((1.0, 1.0, 0.1)),
            share=0.0,
            limit=None if level else rng.choice((None, 1, 4)),
        )
        for level in sorted(rng.choices(range(len(REGIONS)), k=size))
    )
    if rng.random() < 0.8:  # else the request has tried those that have a share
        nearest = [it for it in found if it.level == found[0].level]
        for it in nearest:
            it.share = it.weight * it.ramp / sum(each.weight * each.ramp for each in nearest)
    return found
