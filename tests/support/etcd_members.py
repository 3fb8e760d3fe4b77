"""etcd as the engine sees it: the model, or the companion with a real etcd behind it."""

from contextlib import asynccontextmanager
from functools import partial
from itertools import count

import anyio

from mpreg_consensus_etcd.companion import Companion
from mpreg_consensus_etcd.gateway import Gateway
from mpreg_consensus_etcd.messages import Load, Page, Progress, Record, Watch
from mpreg_consensus_etcd.model import Model
from mpreg_consensus_etcd.options import EtcdOptions
from mpreg_core import CompanionContext, Proposal

PAGE_KEYS = 3
NUMBERS = count(1)


def record(key, value=b"v", index=1, *, gone=False):
    """A decision."""
    name = f"{key}-{next(NUMBERS)}"
    return Record(index, Proposal(name, key, value, "n", 0, 0, gone=gone))


class Members:
    """Ask as a member, and take the next answer of a kind that a member got."""

    def __init__(self, ask, compact):
        self.ask = ask
        self.compact = compact  # have it forget all history before a revision
        self.heard = {}
        self.grown = anyio.Event()

    def hear(self, member, answer):
        self.heard.setdefault(member, []).append(answer)
        self.grown.set()

    async def next(self, member, kind):
        """Wait for an answer of a kind, and forget those before it."""
        with anyio.fail_after(10):
            while True:
                heard = self.heard.setdefault(member, [])
                while heard:
                    answer = heard.pop(0)
                    if isinstance(answer, kind):
                        return answer
                self.grown = anyio.Event()
                await self.grown.wait()

    async def follow(self, member):
        """Have all news told from now on, as an engine does."""
        self.ask(member, Load())
        page = await self.next(member, Page)
        return await self.reached(member, Watch(page.revision, 1))

    async def reached(self, member, follow):
        """Ask how far etcd is."""
        self.ask(member, follow)
        while (answer := await self.next(member, Progress)).round != follow.round:
            pass
        return answer


@asynccontextmanager
async def modelled():
    """The model answers at once."""
    model = Model(PAGE_KEYS)

    def ask(member, question):
        for to, answer in model.on_ask(0, member, question):
            members.hear(to, answer)

    def compact(revision):
        while model.history and model.history[0].revision < revision:
            model.history.popleft()

    members = Members(ask, compact)
    yield members


@asynccontextmanager
async def companions(servers, pool="p", **options):
    """Each member has a companion, which speaks to a real etcd."""
    chosen = EtcdOptions(**{"endpoints": servers.endpoints} | options)
    queues = {}

    async def speak(member, questions):
        context = CompanionContext(member, "f", pool, questions, partial(members.hear, member))
        with questions:
            async with Gateway(chosen) as gateway:
                await Companion(context, gateway, chosen.prefix, PAGE_KEYS).run()

    def ask(member, question):
        if member not in queues:
            queues[member], questions = anyio.create_memory_object_stream(1_000)
            tasks.start_soon(speak, member, questions)
        queues[member].send_nowait(question)

    members = Members(ask, lambda revision: servers.call("/v3/kv/compaction", revision=revision))
    try:
        async with anyio.create_task_group() as tasks:
            yield members
            tasks.cancel_scope.cancel()
    finally:
        for queue in queues.values():
            queue.close()
