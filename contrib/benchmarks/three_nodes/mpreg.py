"""Three global hubs of mpreg, asked by a client, over HTTP, or from inside a hub's process."""

import itertools
import json
import sys
from pathlib import Path

from three_nodes.http import Client
from three_nodes.hubs import THREE_VOTERS, Hubs, Setup
from three_nodes.load import Load, run
from three_nodes.trio import KEYS, VALUE, Trio


class Mpreg(Hubs, Trio):
    """The global pool of `mpreg init`, in which all three vote."""

    def __init__(self, setup: Setup) -> None:
        super().__init__(THREE_VOTERS, setup)

    async def start(self) -> None:
        """Also connect a client to the leader."""
        await super().start()
        self.ids = list(self.hubs)
        self._http = [Client(hub.http_port, tls=self.tls) for hub in self.hubs.values()]
        for each in self._http:
            self.stack.callback(each.close)
        self.program = await self.stack.enter_async_context(self.client(self.ids[await self.leader()]))

    async def operate(self, kind: str, number: int) -> None:
        """Through the client library."""
        if kind == "write":
            await self.program.state.put(f"k{number % KEYS}", VALUE, consistency="linearizable")
        else:
            await self.program.state.get(f"k{number % KEYS}", consistency="linearizable")

    async def by_http(self, kind: str, in_flight: int, seconds: float) -> Load:
        """At the leader, too."""
        client = self._http[await self.leader()]

        async def operation(number: int) -> None:
            path = f"/api/state/k{number % KEYS}?consistency=linearizable"
            body = {"value": VALUE} if kind == "write" else None
            status, answer = await client.ask("PUT" if kind == "write" else "GET", path, body)
            assert status == 200, (status, answer)

        return await run(operation, in_flight, seconds)

    async def leader(self) -> int:
        """The first hub, if the engine has no leader."""
        _, status = await self._http[0].ask("GET", "/api/consensus/status")
        leaders = (pool["stats"].get("leader") for pool in status["pools"] if len(pool["voters"]) == len(self.ids))
        return self.ids.index(next(leaders) or self.ids[0])

    _numbers = itertools.count()

    async def write_once(self, at: int) -> bool:
        """A linearizable put."""
        path = "/api/state/key?consistency=linearizable"
        status, _ = await self._http[at].ask("PUT", path, {"value": next(self._numbers)})
        return status == 200


class EmbeddedMpreg(Mpreg):
    """The same hubs, each a `Node` in a program."""

    def command(self, config: Path) -> tuple[str, ...]:
        """The program takes orders."""
        return sys.executable, "-m", "three_nodes.mpreg_node", str(config)

    async def by_program(self, kind: str, in_flight: int, seconds: float) -> Load:
        """In the leader's process."""
        process = self.processes[await self.leader()]
        assert process.stdin is not None
        assert process.stdout is not None
        order = {"kind": kind, "in_flight": in_flight, "seconds": seconds, "keys": KEYS, "value": VALUE}
        process.stdin.write(json.dumps(order).encode() + b"\n")
        answer = json.loads(await process.stdout.readline())
        if "error" in answer:
            raise RuntimeError(answer["error"])
        return Load(**answer)
