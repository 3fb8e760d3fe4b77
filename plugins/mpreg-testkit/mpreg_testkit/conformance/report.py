"""The results of the conformance kit: a report that an author can publish."""

from dataclasses import asdict, dataclass, field
from typing import Literal

from mpreg_core import Family, Json

Verdict = Literal["passed", "failed", "skipped"]
Kind = Family | Literal["merge_policy", "gateway_route"]


class NotConformingError(Exception):
    """A strategy breaks the contract: what was expected, what came, and by which seed."""

    def __init__(self, expected: str, got: str, seed: int | None = None) -> None:
        super().__init__(f"expected {expected}; got {got}{f' (seed {seed})' if seed is not None else ''}")


class NoPoolError(NotConformingError):
    """Nodes that run the strategy do not find each other, so nothing else can be said of it."""


class NotApplicableError(Exception):
    """The check says nothing of this strategy; the text says why."""


@dataclass(frozen=True, slots=True)
class Finding:
    """The outcome of one check. `says` is what it looks at, `detail` what went wrong or why it was skipped."""

    check: str
    says: str
    verdict: Verdict
    detail: str = ""


@dataclass(frozen=True, slots=True)
class Figure:
    """A measurement, and the `goal` that it should not exceed. `value` is None for a transfer that did not end."""

    name: str
    value: float | None
    unit: str
    goal: float

    @property
    def is_met(self) -> bool:
        """True if the value is within the goal."""
        return self.value is not None and self.value <= self.goal

    def __str__(self) -> str:
        value = "unfinished" if self.value is None else f"{self.value:.2f} {self.unit}"
        return f"{'within' if self.is_met else 'over':<8} {self.name:<46}{value:>10}  (goal {self.goal:g} {self.unit})"


@dataclass(frozen=True, slots=True)
class Report:
    """All findings on one strategy. `replay` is the command that plays them again, empty if there is none.

    `figures` were measured on a thin link, and fail nothing. `thin_link` describes that link, or why there are none.
    """

    strategy: str
    family: Kind
    replay: str
    findings: list[Finding] = field(default_factory=list)
    figures: tuple[Figure, ...] = ()
    thin_link: str = ""

    @property
    def passed(self) -> bool:
        """True if no check failed."""
        return not self.failed

    @property
    def failed(self) -> list[Finding]:
        """The findings that say no."""
        return [finding for finding in self.findings if finding.verdict == "failed"]

    def __str__(self) -> str:
        """The card: a line for each check, the details below those that failed, and how to see it again."""
        lines = [f"{self.family} {self.strategy}: {self._counts()}"]
        for finding in self.findings:
            lines.append(f"  {finding.verdict:<8} {finding.check:<34}{finding.detail}".rstrip())
        if self.thin_link:
            lines += [f"on a thin link: {self.thin_link}", *(f"  {figure}" for figure in self.figures)]
        if self.failed and self.replay:
            lines.append(f"again: {self.replay}")
        return "\n".join(lines)

    def _counts(self) -> str:
        verdicts = [finding.verdict for finding in self.findings]
        words = [f"{verdicts.count(word)} {word}" for word in ("passed", "failed", "skipped") if word in verdicts]
        return ", ".join(words) or "nothing to check"

    def as_json(self) -> Json:
        """The card for machines."""
        measured: dict[str, Json] = {"thin_link": self.thin_link, "figures": [asdict(each) for each in self.figures]}
        return {
            "strategy": self.strategy,
            "family": self.family,
            "passed": self.passed,
            "replay": self.replay,
            "findings": [
                {"check": each.check, "says": each.says, "verdict": each.verdict, "detail": each.detail}
                for each in self.findings
            ],
            **(measured if self.thin_link else {}),
        }
