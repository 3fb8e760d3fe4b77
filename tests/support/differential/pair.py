"""Consul and mpreg side by side: a call goes to both, and a step ends when their answers agree."""

import json
import re
import time
from contextlib import ExitStack, closing, contextmanager

from differential.agents import HOSTS, UPPER_HUBS, BlockingQuery
from differential.answers import allow, answer, differences
from differential.checked import POLLED

WITHIN_S, POLL_S = 40, 0.05

WHOLE = (
    "catalog/services",
    "catalog/nodes",
    "catalog/service/web",
    "catalog/service/db",
    "health/service/web",
    "health/service/db",
    "health/checks/db",
    "health/node/machine",
    "health/state/any",
)

WATCHED = {
    **{path: (path,) for path in (*WHOLE, "catalog/node/machine", "catalog/node-services/hub", "health/state/passing")},
    **dict.fromkeys(
        ("catalog/services", "catalog/services?node-meta=rack:b"), ("catalog/service/web", "catalog/service/db")
    ),
    **{
        f"{path}?{selection}": (path,)
        for path, selection in (
            ("health/service/web", "passing"),
            ("health/service/web", "tag=primary"),
            ("health/service/db", "node-meta=rack:b"),
            ("catalog/service/web", "tag=primary"),
            ("catalog/nodes", "filter=Node==hub"),
            ("catalog/node/machine", "filter=Service==web"),
            ("health/checks/db", "filter=Status==warning"),
            ("health/node/machine", "filter=Status==warning"),
            ("health/state/any", "filter=Status==warning"),
        )
    },
    "agent/service/web-1": (),
}
"""Each has a blocking query during each step. The values are its subjects: the reads that it selects from."""

OF_CATALOG = (*WHOLE, "health/service/web?passing", "A web.service", "SRV web.service")
OF_CATALOG += ("A db.service", "SRV _db._tcp.service")
OF_AGENT = ("agent/services", "agent/checks")


class Disagreement(BaseException):
    """No `Exception`, so Hypothesis neither repeats nor shrinks the run: each attempt would wait for `WITHIN_S`."""


class Pair:
    """`consul` and `mpreg` are the agents by name. `calls` reproduce the present state."""

    def __init__(self, consul, mpreg):
        self.consul, self.mpreg = self.sides = consul, mpreg
        self.alive, self.calls = set(), []

    def start(self, *nodes):
        self.calls.append(f"start {' '.join(nodes)}")
        agents = [side[node] for side in self.sides for node in nodes]
        for agent in agents:
            agent.start()
        self.alive.update(nodes)
        self.until_none(lambda: [f"{type(it).__name__} {it.name} is not ready" for it in agents if not it.is_ready()])

    def kill(self, node):
        self.calls.append(f"kill {node}")
        for side in self.sides:
            side[node].kill()
        self.alive.discard(node)

    def put(self, node, path, body=None):
        """Both must accept a write, or both refuse it."""
        self.calls.append(f"{node}: PUT {path} {_abridged(body) if body else ''}")
        ours = self.mpreg[node].call("PUT", path, body)
        if ours.status == 501 and "Connect" in (body or ()):
            allow("KV")
            return
        theirs = self.consul[node].call("PUT", path, body)
        if (theirs.status == 200) != (ours.status == 200):
            self.fail([f"{path}: Consul {theirs[:2]}, mpreg {ours[:2]}"])
        if theirs.status != ours.status:
            allow("a refused request")

    def agree(self, reads=None):
        """Wait until Consul is at rest, and the answers to some (node, read) agree. By default, to the usual ones."""
        if reads is None:
            self.until_none(self._unsettled)
            reads = [(node, read) for node in sorted(self.alive) for read in OF_AGENT]
            reads += [("hub", read) for read in OF_CATALOG]

        def found():
            for node, read in reads:
                yield from differences(*(answer(side[node], read) for side in self.sides), f"{node}: {read}")

        self.until_none(found)

    @contextmanager
    def step(self, *, may_flap=False):
        """After the block, the answers must agree, and the same blocking queries must have woken.

        `may_flap`: timing decides whether an answer changes and changes back.
        """
        hub = self.consul["hub"]
        watched = [path for path in WATCHED if not path.startswith("agent/") or hub.call("GET", path).status == 200]
        with ExitStack() as stack:
            before = {path: answer(hub, path) for path in watched}
            queries = {
                path: [stack.enter_context(closing(BlockingQuery(side["hub"], path))) for side in self.sides]
                for path in watched
            }
            yield
            self.agree()

            def has_changed(*paths):
                return any(answer(hub, path) != before[path] for path in paths)

            def found():
                for path, both in queries.items():
                    theirs, ours = (it.has_woken() for it in both)
                    if theirs == ours:
                        continue
                    is_same, has_cause = not has_changed(path), has_changed(*WATCHED[path])
                    if is_same and ours == has_cause:  # mpreg wakes if a subject has changed, and only then
                        allow("X-Consul-Index")
                    elif ours and not is_same and hub.get(path) == both[0].before:
                        allow("ServiceTags")
                    elif not (is_same and may_flap):
                        yield f"the blocking query {path} woke only at {'Consul' if theirs else 'mpreg'}"

            self.until_none(found)

    def clear(self):
        """Remove all that was registered, from each side by its own lists."""
        if dead := sorted(HOSTS.keys() - self.alive):
            self.start(*dead)
        for side in self.sides:
            for agent in side.values():
                agent.call("PUT", "agent/maintenance?enable=false")
                for kind in ("service", "check"):
                    for name in agent.get(f"agent/{kind}s"):
                        agent.call("PUT", f"agent/{kind}/deregister/{name}")
            for node in {it["Node"] for it in side["hub"].get("catalog/nodes")} - {*HOSTS, *UPPER_HUBS}:
                side["hub"].call("PUT", "catalog/deregister", {"Node": node})
        self.calls.append("remove everything")
        self.agree()
        self.calls.clear()

    def until_none(self, problems):
        deadline_s = time.monotonic() + WITHIN_S
        while next(iter(problems()), None):
            if time.monotonic() > deadline_s and (found := list(problems())):
                self.fail(found)
            time.sleep(POLL_S)

    def fail(self, problems):
        raise Disagreement("\n".join((*problems[:12], "after these calls:", *self.calls)))

    def _unsettled(self):
        """Yield what Consul has yet to do. Until then, both sides could agree on the state before the step."""
        for node in HOSTS:
            listed = {it["CheckID"]: it["Status"] for it in self.consul["hub"].get(f"health/node/{node}")}
            if listed.pop("serfHealth", "") != ("passing" if node in self.alive else "critical"):
                yield f"Consul has not noticed the state of {node}"
            if node in self.alive:
                checks = self.consul[node].get("agent/checks")
                if listed != {name: it["Status"] for name, it in checks.items()}:
                    yield f"Consul's catalog lacks changes of {node}: {listed}"
                for it in checks.values():
                    if it["Notes"] in POLLED and not (it["Output"] and it["Status"] == POLLED[it["Notes"]][0]):
                        yield f"Consul has not run {it}"


def _abridged(body):
    return re.sub(r'("traefik[^"]*", )+"[^"]*"|x{100,}', "...", json.dumps(body))
