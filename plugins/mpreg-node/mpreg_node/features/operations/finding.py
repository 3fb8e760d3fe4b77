"""A finding as nodes exchange it: a text for people, and typed subjects for the rules."""

from collections.abc import Iterable, Sequence
from typing import Annotated, Literal

from msgspec import Meta, Struct

from mpreg_core.frames.numbers import Natural
from mpreg_core.names import Name
from mpreg_node.features.operations.moved_nodes import NO_RUN, RunVersion

SILENT, MOVED = "unreachable", "running, but attached to another hub"
SHUT_DOWN = "shut down"
FULL, FORGETFUL = "running, but with a full or failed disk", "running, but without their state"
AWAITED = "not joined yet"
"""Why voters do not vote."""

LACKING_MAX = 8

WHAT_CHARACTERS_MAX = 300
LOST_NAMED_MAX = 5

OTHER_SERVICES = "mpreg.other"
"""Stands for the services that are summed up, in findings and metrics. No service can have this name."""

SUBJECTS_MAX = 16
"""Most subjects of a finding. A cause that concerns only a further one is listed beside the finding, not above it."""

type SubjectType = Literal["node", "service", "pool", "region", "port", "host", "expired_host", "setting"]
"""A `port` is `HOST:PORT`. An `expired_host` has shown an expired certificate."""


class Subject(Struct, frozen=True, array_like=True):
    """Something that a finding is about. `type` is a `SubjectType`, or one that a later release has added."""

    type: Name
    name: Name


def subjects(of: SubjectType, names: Iterable[str | None]) -> list[Subject]:
    """Return a subject for each name that is set, sorted."""
    return [Subject(of, name) for name in sorted({name for name in names if name})]


class Finding(Struct, frozen=True, array_like=True):
    """A problem. `kind` is the rule that found it; `where` is a node, a pool or a service.

    `life` is the process run and incarnation of a dead node, which a later `Sighting` supersedes. `lacking` says why
    voters do not vote. A dead regional hub `has_survivors` if nodes of its pool have joined another region.

    The first of the `subjects` is `where`. `unseen` replaces `what` if a broken network is the cause.
    """

    kind: Name
    where: Name
    what: Annotated[str, Meta(max_length=WHAT_CHARACTERS_MAX)]
    since_ms: Natural
    is_critical: bool = False
    life: RunVersion = NO_RUN
    lacking: Annotated[tuple[Name, ...], Meta(max_length=LACKING_MAX)] = ()
    has_survivors: bool = False
    subjects: Annotated[tuple[Subject, ...], Meta(max_length=SUBJECTS_MAX)] = ()
    unseen: Annotated[str, Meta(max_length=WHAT_CHARACTERS_MAX)] = ""

    def names(self, of: SubjectType) -> list[str]:
        """Return the names of the subjects of one type."""
        return [it.name for it in self.subjects if it.type == of]


def shortened(text: str) -> str:
    """Truncate a text to fit a finding. It is cut after a word, and ends with `...`."""
    if len(text) <= WHAT_CHARACTERS_MAX:
        return text
    start = text[: WHAT_CHARACTERS_MAX - 3]
    return (start[: start.rfind(" ") + 1] or start) + "..."


def listed(names: Sequence[str]) -> str:
    """The first few names, and how many more there are."""
    more = len(names) - LOST_NAMED_MAX
    return ", ".join(names[:LOST_NAMED_MAX]) + (f" and {more} more" if more > 0 else "")
