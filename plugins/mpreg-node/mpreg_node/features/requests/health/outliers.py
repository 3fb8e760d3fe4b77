"""Outlier detection: compares the outcomes of a service's backends, caller by caller.

Bad outcomes alone prove nothing, because the payload may be the cause. A backend is an outlier if it keeps failing a
caller, while other backends (witnesses) answer that same caller without fault, or so much better that chance cannot
explain it (Fisher's exact test). Hence a working backend is always left, and a caller whose payloads fail everywhere
ejects nobody. If the others get no traffic, some of the caller's requests go to one of them as canaries.

Slow replies and rejections are routine: requests differ in cost, and callers ask for things that do not exist. A few
faultless replies of a witness mean nothing then, so only Fisher's test counts, against all other backends.
"""

from collections.abc import Hashable
from math import ceil, comb
from typing import NamedTuple, Protocol

from msgspec import Struct, field

EVERYBODY = ("", "")
"""All callers as one. Many callers with few requests each can show an outlier only together."""

SCORE_TO_EJECT, SCORE_MAX, SCORE_OF_SUCCESS, SCORE_PER_OUTCOME_MAX = 8.0, 16.0, -0.5, 3.0
"""A bad outcome adds 1 to a score, and more if it took long: eight errors eject, or three time-outs (a CUSUM test)."""

WITNESSED = 4
CLEAN_RUN = 32
"""Witnesses must have answered `WITNESSED` requests. One that has failed the caller first needs `CLEAN_RUN` successes
in a row.
"""

CHANCE_MAX, GAP_MIN = 1e-6, 0.25
COMPARED_MAX = 128
"""Without faultless witnesses, the failure rate must be `GAP_MIN` above that of the witnesses, with a p-value of at
most `CHANCE_MAX`. A comparison restarts after `COMPARED_MAX` outcomes.
"""

CHANCE_OF_SUSPECT = 1e-3

ROUNDS_MIN = 3
"""Routine bad outcomes must include so many that do not overlap in time: one costly request delays all behind it.

And if a backend gets no requests for a moment, only its costly ones end.
"""

SHARED_SCORE_MAX = 3.0
"""One caller adds no more to the score of `EVERYBODY`."""

CALLERS_MAX = 64
"""Failing callers that are tracked for each service. The oldest is evicted."""


class Ejectable(Protocol):
    """A backend, as outlier detection sees it."""

    @property
    def is_ejected(self) -> bool: ...


class Tally(NamedTuple):
    """A count of outcomes."""

    good: int = 0
    bad: int = 0

    @property
    def total(self) -> int:
        return self.good + self.bad

    def is_worse(self, other: Tally) -> bool:
        """Return True if this failure rate is at least `GAP_MIN` above the other."""
        return bool(self.total and other.total) and self.bad / self.total - other.bad / other.total >= GAP_MIN

    def chance(self, other: Tally) -> float:
        """Return the one-sided p-value of Fisher's exact test that this failure rate is above the other."""
        both, bad = self.total + other.total, self.bad + other.bad
        ways = (comb(self.total, it) * comb(other.total, bad - it) for it in range(self.bad, min(bad, self.total) + 1))
        return sum(ways) / comb(both, bad)

    def stands_out(self, other: Tally, chance_max: float = CHANCE_MAX) -> bool:
        """Return True if this failure rate is worse than the other, and chance does not explain it."""
        if not self.is_worse(other):
            return False
        scale = max(1.0, other.total / COMPARED_MAX)  # more witnesses would cost time, and add little
        own_scale = max(1.0, self.total / COMPARED_MAX)
        own = Tally(ceil(self.good / own_scale), int(self.bad / own_scale))
        return own.chance(Tally(int(other.good / scale), ceil(other.bad / scale))) <= chance_max


class Evidence(Struct):
    """Outcomes of one backend for one caller since that caller's first bad outcome.

    `run` counts consecutive successes. `score` has been above 0 since `since_ns`. `before` has each backend's tally at
    the start of the comparison, because only later outcomes are comparable. `rounds` counts the bad outcomes of
    the comparison that did not overlap. The last of these ended at `round_ns`.
    """

    score: float = 0.0
    since_ns: int = 0
    rounds: int = 0
    round_ns: int = 0
    run: int = 0
    good: int = 0
    bad: int = 0
    before: dict[Ejectable, Tally] = field(default_factory=dict)

    @property
    def is_clean(self) -> bool:
        return not self.bad or self.run >= CLEAN_RUN

    def since(self, before: Tally | None) -> Tally:
        return Tally(self.good - before.good, self.bad - before.bad) if before else Tally(self.good, self.bad)


class CallerFailures(Struct):
    """A caller with a recent bad outcome, last at `failed_ns`, and the evidence by backend."""

    failed_ns: int
    is_routine: bool
    evidence: dict[Ejectable, Evidence] = field(default_factory=dict)

    def compared(self, backend: Ejectable) -> tuple[Tally, Tally, int]:
        """Return, since a backend began to fail: its tally, the witnesses' tally, and their faultless replies."""
        own = self.evidence[backend]
        good = bad = faultless = 0
        for other, evidence in self.evidence.items():
            if other is not backend and not other.is_ejected:
                tally = evidence.since(own.before.get(other))
                faultless += min(tally.good, evidence.run) if evidence.is_clean else 0
                if self.is_routine or evidence.score < SCORE_TO_EJECT:  # else it may be an outlier itself
                    good, bad = good + tally.good, bad + tally.bad
        return own.since(own.before.get(backend)), Tally(good, bad), faultless

    def is_outlier(self, backend: Ejectable, censored: int) -> bool:
        own, others, faultless = self.compared(backend)
        if self.is_routine:
            others = Tally(others.good, others.bad + min(censored, own.bad))  # else a hung peer would hide any outlier
            return self.evidence[backend].rounds >= ROUNDS_MIN and own.stands_out(others)
        return faultless >= WITNESSED or own.stands_out(others)

    def may_be_outlier(self, backend: Ejectable) -> bool:
        own, others, _ = self.compared(backend)
        return own.stands_out(others, CHANCE_OF_SUSPECT)


class OutlierDetector(dict[Hashable, CallerFailures]):
    """Outlier detection for one kind of bad outcome. Maps callers to their evidence, most recent last."""

    def __init__(self, *, is_routine: bool = False) -> None:
        self._is_routine = is_routine

    def was_bad(self, backend: Ejectable) -> bool:
        """Return True if the last outcome of a backend was bad."""
        evidence = self[EVERYBODY].evidence.get(backend) if EVERYBODY in self else None
        return evidence is not None and not evidence.run

    def is_bad_elsewhere(self, caller: Hashable, but: Ejectable | None = None) -> bool:
        """Return True if the caller often has bad outcomes at a backend that is not ejected."""
        evidence = self[caller].evidence.items() if caller in self else ()
        return any(it.score > SHARED_SCORE_MAX and not other.is_ejected and other is not but for other, it in evidence)

    def good(self, backend: Ejectable, caller: Hashable) -> None:
        for failing in (self.get(caller), self.get(EVERYBODY)):
            if failing is not None:
                evidence = failing.evidence.get(backend) or failing.evidence.setdefault(backend, Evidence())
                evidence.score = max(0.0, evidence.score + SCORE_OF_SUCCESS)
                evidence.run += 1
                evidence.good += 1

    def bad(
        self, backend: Ejectable, caller: Hashable, now_ns: int, sent_ns: int, score: float, censored: int = 0
    ) -> int | None:
        """Record a bad outcome. If the backend is now an outlier, return the time when it began to fail.

        `censored` calls of other backends have not ended, and count as bad: slow calls are the last to end.
        """
        own = self._note(backend, caller, now_ns, sent_ns, score)
        self._note(backend, EVERYBODY, now_ns, sent_ns, score if own.score <= SHARED_SCORE_MAX else 0.0)
        for failing in (self[caller], self[EVERYBODY]):
            evidence = failing.evidence[backend]
            if evidence.score >= SCORE_TO_EJECT and failing.is_outlier(backend, censored):
                return evidence.since_ns
        return None

    def _note(self, backend: Ejectable, caller: Hashable, now_ns: int, sent_ns: int, score: float) -> Evidence:
        failing = self.pop(caller, None) or CallerFailures(now_ns, self._is_routine)
        self[caller], failing.failed_ns = failing, now_ns
        if len(self) > CALLERS_MAX:
            del self[next(iter(self))]
        own = failing.evidence.setdefault(backend, Evidence())
        if not own.score:
            own.since_ns = sent_ns
        is_judged = own.rounds >= ROUNDS_MIN or not self._is_routine
        if not own.score or (is_judged and own.since(own.before.get(backend)).total >= COMPARED_MAX):
            own.before, own.rounds = {other: Tally(it.good, it.bad) for other, it in failing.evidence.items()}, 0
        if sent_ns >= own.round_ns:
            own.rounds, own.round_ns = own.rounds + 1, now_ns
        own.score, own.run, own.bad = min(SCORE_MAX, own.score + score), 0, own.bad + 1
        return own

    def forget(self, backend: Ejectable) -> None:
        for failing in self.values():
            failing.evidence.pop(backend, None)
            for evidence in failing.evidence.values():
                evidence.before.pop(backend, None)

    def expire(self, since_ns: int) -> None:
        for caller in [caller for caller, failing in self.items() if failing.failed_ns <= since_ns]:
            del self[caller]
