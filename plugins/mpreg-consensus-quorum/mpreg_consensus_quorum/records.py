"""Journal records. A record is applied in the same way when it is written and when it is replayed."""

from collections.abc import Iterable

import msgspec
from msgspec import Struct, structs

from mpreg_consensus_quorum.messages import NO_CLUSTER, Accepted, Ballot, ClusterId, Decision, VoterConfig
from mpreg_core import DECODE_ERRORS, Horizon, NodeId, Proposal, StorageError


class ConfigRecord(Struct, frozen=True, array_like=True, tag=8):
    """This node's durable configuration. Written at each start, reconfiguration and activation.

    - `boot`: the number of this process run.
    - `epoch`: the number of the configuration within `cluster`; 0 if there is none.
    - `ids`, `boots`, `before`, `closes`, `generation`: as in `VoterConfig`.
    - `active`: the last epoch whose state transfer this node completed. It votes only if this equals `epoch`.
    - `since`: the process run since which this node's state of the cluster is unbroken.
    - `admitted`: the first epoch that made this node a voter since then, or 0. It has all its votes from there on.
    """

    boot: int
    cluster: ClusterId = NO_CLUSTER
    epoch: int = 0
    ids: tuple[NodeId, ...] = ()
    before: tuple[NodeId, ...] = ()
    active: int = 0
    boots: tuple[int, ...] = ()
    since: int = 0
    closes: bool = False
    generation: int = 0
    admitted: int = 0

    def after(self, instance: int, voter_config: VoterConfig, me: NodeId) -> ConfigRecord:
        """Return this record of `me` with the configuration that was decided in `instance`."""
        boots, closes = voter_config.boots, voter_config.closes or self.closes
        config = structs.replace(
            self,
            epoch=instance + 1,
            ids=voter_config.ids,
            before=voter_config.before,
            boots=boots,
            closes=closes,
            generation=voter_config.generation,
        )
        is_admitted = not self.admitted and me in config.ids and not config.is_forgetful(me)
        return structs.replace(config, admitted=config.epoch) if is_admitted else config

    def has_votes_of(self, epoch: int) -> bool:
        """True if this node has every vote that it cast in an epoch. It cast none if it never became active there."""
        return self.active > 0 or 0 < self.admitted <= epoch

    def boot_by_voter(self) -> dict[NodeId, int]:
        """Return the process run in which each voter became one."""
        return dict(zip(self.ids, self.boots, strict=False))

    def is_forgetful(self, me: NodeId) -> bool:
        """True if `me` became a voter in a run whose state it has lost, so that it may have voted.

        That is a run before `since`, or after this one, if the clock was set back.
        """
        return not self.since <= self.boot_by_voter().get(me, self.since) <= max(self.boot, self.since)


NO_CONFIG = ConfigRecord(0)


class Promised(Struct, frozen=True, array_like=True, tag=3):
    """A promise to accept no lower ballot in this instance."""

    key: str
    instance: int
    ballot: Ballot


class Voted(Struct, frozen=True, array_like=True, tag=4):
    """An accepted value. `epoch` is that of the first acceptance of this proposal in this instance."""

    instance: int
    ballot: Ballot
    proposal: Proposal
    epoch: int


class Refused(Struct, frozen=True, array_like=True, tag=5):
    """A refusal of a proposal in this instance."""

    key: str
    instance: int
    proposal: str


class ManualVote(Struct, frozen=True, array_like=True, tag=6):
    """The operator's vote on a proposal."""

    proposal: str
    yes: bool


class Rebased(Struct, frozen=True, array_like=True, tag=11):
    """A compaction took effect here: the `dropped` keys are forgotten, and those in `bases` have no decision yet."""

    generation: int
    horizon: Horizon
    dropped: tuple[str, ...] = ()
    bases: tuple[tuple[str, int], ...] = ()


class SlotRecord(Struct, frozen=True, array_like=True):
    """The durable fields of one `Slot`."""

    key: str
    decided: Decision | None
    promised: Ballot
    accepted: Accepted | None
    refusals: tuple[str, ...]
    base: int = 0


class Checkpoint(Struct, frozen=True, array_like=True, tag=9):
    """The whole state. It replaces all earlier records."""

    config: ConfigRecord
    slots: tuple[SlotRecord, ...]
    recent: tuple[Decision, ...]
    manual_votes: tuple[ManualVote, ...]
    generation: int = 0
    horizon: Horizon = Horizon()
    token: int = 0


type SingleRecord = Decision | ConfigRecord | Promised | Voted | Refused | ManualVote | Rebased


class RecordBatch(Struct, frozen=True, array_like=True, tag=10):
    """The records of one step, in order. See `position_of` for `token`."""

    records: tuple[SingleRecord, ...]
    token: int = 0


type Record = SingleRecord | Checkpoint | RecordBatch

encode = msgspec.msgpack.Encoder().encode
_decoder: msgspec.msgpack.Decoder[Record] = msgspec.msgpack.Decoder(Record)


def position_of(records: Iterable[Record]) -> int:
    """Return the token of the last record, or 0 if none has one, as in data directories of early formats.

    A record without a token has the one after its predecessor's.
    """
    position = 0
    for record in records:
        position = getattr(record, "token", 0) or position + bool(position)
    return position


def decode_all(records: Iterable[bytes]) -> list[Record]:
    """The journal's records. Raises `StorageError` for one that cannot be decoded."""
    found = []
    for number, record in enumerate(records):
        try:
            found.append(_decoder.decode(record))
        except DECODE_ERRORS as error:
            raise StorageError(
                f"the quorum engine cannot decode this record: {error}; if another engine or release wrote it, start "
                "that one, and change engines with `mpreg strategy swap`; else restore the journal from a copy, or "
                "move the data directory away and join as a new node",
                where=f"record {number}",
            ) from error
    return found
