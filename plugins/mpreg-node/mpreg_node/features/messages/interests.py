"""Interests, and their two forms on the wire. An interest is a pattern and a queue group, which may be empty.

In a table (`shared/tables.py`) each interest is a row with an empty value. An `InterestRecord` has all interests of a
node in bounded size: at most `INTEREST_GROUPS_MAX` with a group, and a Bloom filter in place of too many others. Such a
filter goes on in tables as the row `FILTER_KEY`.
"""

from collections.abc import Iterable
from functools import cached_property, lru_cache

from mpreg_core.ids import NodeId
from mpreg_core.limits import INTEREST_GROUPS_MAX, INTEREST_PATTERNS_MAX
from mpreg_core.names import is_pattern
from mpreg_node.features.messages.records import TOPIC_CHARACTERS_MAX, InterestRecord
from mpreg_node.wire.bloom import Bloom

FILTER_BYTES = 8_192
FILTER_KEY = ""

KEYS_CACHED_MAX = 16_384
"""Size of the cache of parsed keys. A node parses each key several times, and all nodes of a process share it."""

type Interest = tuple[str, str]


def key_of(pattern: str, queue: str) -> str:
    """The key of an interest's row. No pattern has a space."""
    return f"{pattern} {queue}" if queue else pattern


@lru_cache(KEYS_CACHED_MAX)
def read_key(key: str) -> Interest:
    """The interest of a row. Raises `ValueError`."""
    pattern, space, queue = key.partition(" ")
    if max(len(pattern), len(queue)) > TOPIC_CHARACTERS_MAX or not is_pattern(pattern) or (space and not queue):
        raise ValueError(f"expected a pattern, optionally followed by a space and a queue group, got {key!r:.80}")
    return pattern, queue


def check_row(key: str, row: bytes) -> None:
    """Raise `ValueError` for a row that no node writes."""
    size_max = FILTER_BYTES if key == FILTER_KEY else 0
    if len(row) > size_max:
        raise ValueError(f"expected a row of at most {size_max} bytes, got {len(row)}")
    if key != FILTER_KEY:
        read_key(key)


class Filter(Bloom):
    """Bloom filter of the literal prefixes of patterns, up to their first `*` or `#`.

    A topic may be wanted if one of its prefixes is in the filter. With 5,000 patterns the false-positive rate is about
    2 %. A false positive costs one needless transmission.
    """

    def __init__(self, content: bytes = b"") -> None:
        super().__init__(FILTER_BYTES, content)

    def want(self, pattern: str) -> None:
        words = pattern.split(".")
        end = next((at for at, word in enumerate(words) if word in ("*", "#")), len(words))
        self.add(".".join(words[:end]))

    def may_want(self, topic: str) -> bool:
        """False only if no pattern inside matches."""
        words = topic.split(".")
        return any(".".join(words[:length]) in self for length in range(len(words) + 1))


class MemberInterests:
    """The interest record of a member, with its rows cached."""

    def __init__(self, record: InterestRecord) -> None:
        self.record = record

    @property
    def is_full(self) -> bool:
        """True if the record has no room for another queue group. Its node may have left some out."""
        return len(self.record.groups) >= INTEREST_GROUPS_MAX

    @cached_property
    def rows(self) -> dict[str, bytes]:
        """The record as a table. What is no pattern is left out: other nodes would refuse a table with it."""
        record = self.record
        interests = (*((pattern, "") for pattern in record.patterns), *record.groups)
        rows = {key_of(pattern, queue): b"" for pattern, queue in interests if is_pattern(pattern)}
        return rows | {FILTER_KEY: record.bits[:FILTER_BYTES]} if record.bits else rows


def record_of(node: NodeId, started_ms: int, sequence: int, interests: Iterable[Interest]) -> InterestRecord:
    """The record of some interests."""
    ordered = sorted(set(interests))
    patterns = tuple(pattern for pattern, queue in ordered if not queue)
    groups = tuple(interest for interest in ordered if interest[1])[:INTEREST_GROUPS_MAX]
    if len(patterns) <= INTEREST_PATTERNS_MAX:
        return InterestRecord(node, started_ms, sequence, patterns, groups)
    merged = Filter()
    for pattern in patterns:
        merged.want(pattern)
    return InterestRecord(node, started_ms, sequence, (), groups, merged.content())
