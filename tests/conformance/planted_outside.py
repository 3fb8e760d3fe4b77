"""Engines that ask something outside, and believe too much of what they hear, or tell too little."""

from dataclasses import replace

from mpreg_consensus_etcd.machine import Etcd
from mpreg_consensus_etcd.messages import Changes, Page
from mpreg_consensus_etcd.plugin import SPEC


class TellsOldNews(Etcd):
    def on_answer(self, now_ns, answer):
        is_old = isinstance(answer, Changes) and answer.revision <= self._revision
        records = [entry.record for entry in answer.entries if entry.record is not None] if is_old else []
        again = [self._end(now_ns, record.proposal, "committed", record.index) for record in records]
        return [*super().on_answer(now_ns, answer), *again]


class Trusting(Etcd):
    def on_answer(self, now_ns, answer):
        if isinstance(answer, Page):
            assert answer.revision > 0
        return super().on_answer(now_ns, answer)


class Hoards(Etcd):
    def on_answer(self, now_ns, answer):
        self.__dict__.setdefault("heard", []).append(answer)
        return super().on_answer(now_ns, answer)


class AlwaysWell(Etcd):
    def health(self):
        return ""


def asking(kind):
    return replace(SPEC, name=kind.__name__.lower(), create=kind)


PLANTED = (
    ("stale answers change nothing", asking(TellsOldNews)),
    ("hostile answers", asking(Trusting)),
    ("hostile answers", asking(Hoards)),
    ("silence is told", asking(AlwaysWell)),
)
