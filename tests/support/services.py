"""A simulated federation in which a test places instances of `pay`, and sends them a steady stream of requests."""

from collections import Counter

import msgspec
from restored import restored

from mpreg_client.wire.selectors import tags_of
from mpreg_client.wire.services import CLUSTERS, ClustersCall
from mpreg_core.api.clusters import Cluster
from mpreg_core.contracts.events import BreakerChanged
from mpreg_core.units import ns
from mpreg_node.api.catalog.discovery import discover_here, instances_here, samples, through


def discovered(core, service):
    """What `discover` gives at a simulated node that asks nobody: its instances, and one of each advertised group."""
    instances = instances_here(core, service)
    for offer in core.directory.offers(service):
        known = (it for group, it in samples(service, offer) if group.instances or offer.member.tier == "cluster")
        instances += through(core, offer.member.id, known)
    return discover_here(core, service, None, 10, instances)


@restored
def _three_regions(federation, seed, **zones):
    fed = federation(seed)
    fed.add("g", "global", "us", None)
    for region in ("us", "eu", "ap"):
        fed.add(f"r-{region}", "regional", region, "g")
        for number in (1, 2, 3):
            name = f"l-{region}-{number}"
            fed.add(name, "local", region, f"r-{region}", tags={"zone": zones[name]} if name in zones else {})
    for number in (1, 2, 3, 4):
        fed.add(f"c-{number}", "cluster", "us", "l-us-1")
    assert fed.world.run_until(fed.complete, 10) < 10
    fed.world.run(3)
    return fed


class Services:
    """Regions `us`, `eu` and `ap`, with three local hubs each. `calls` has the time and the name of each call.

    An instance answers with the code in `codes`, else with an error if the payload is `0`, else with success.
    """

    def __init__(self, federation, seed=1, **tags):
        self.fed = _three_regions(federation, seed, **tags)
        self.world = self.fed.world
        self.calls, self.codes, self.at = [], {}, {}
        for node in self.world.nodes.values():
            node.handlers.update({"pay": self._handle, CLUSTERS: self._take_back})

    def _handle(self, invoke):
        name = invoke.endpoint.removeprefix("http://") or invoke.path[-1]
        self.calls.append((self.world.now_ns, name))
        return self.codes.get(name, "handler_failed" if invoke.payload == b"0" else ""), b"1"

    def _take_back(self, invoke):
        """What a running node does if another hub lends or returns a cluster."""
        call = msgspec.json.decode(invoke.payload, type=ClustersCall)
        if call.verb == "heartbeat" and call.id not in self.core(invoke.path[-1]).registrations.held_keys():
            return "not_found", b""
        act = {
            "return": lambda core: core.registrations.take_back(call.cluster),
            "lend": lambda core: core.registrations.take_in(call.cluster, call.version or None),
            "heartbeat": lambda core: core.registrations.heartbeat(call.id, call.load, call.status),
            "deregister": lambda core: (
                call.id in core.registrations.held_keys() and core.registrations.deregister(call.id)
            ),
        }[call.verb]
        self.world.later(0, lambda: self.world.command(invoke.path[-1], act))
        return "", b"null"

    def core(self, node):
        return self.world.nodes[node].core

    def place(self, *nodes, **more):
        """An application `app-N` at each hub, a handler at each other node. Gives the names of the instances."""
        names = []
        for node in nodes:
            if node.startswith("c-"):
                names.append(node)
                self.world.command(node, lambda core: core.registry.serve("pay", tags=tags_of(more.get("tags"))))
            else:
                names.append(f"app-{len(self.at)}")
                cluster = Cluster(
                    **{"id": names[-1], "services": ("pay",), "endpoints": (f"http://{names[-1]}",), **more}
                )
                self.world.command(node, lambda core, cluster=cluster: core.registrations.register(cluster))
            self.at[names[-1]] = node
        self.world.run(0.5)
        return names

    def put(self, key, value):
        self.world.command("g", lambda core: core.replication.put(key, value, "federation", None, None))
        self.world.run(1.5)

    def split(self, *shares):
        self.put("mpreg.policy/pay", {"split": [{"tags": tags, "percent": percent} for tags, percent in shares]})

    def takes(self, name, seconds):
        self.world.nodes[self.at[name]].handling_s["pay" if name.startswith("c-") else f"http://{name}"] = seconds

    def report(self, name, load=None, status=None):
        self.world.command(self.at[name], lambda core: core.registrations.heartbeat(name, load, status))
        self.world.run(0.5)

    def start(self, at, seconds, rate=100, payload=lambda number: b"1", timeout_s=1.0, **how):
        """Begin to ask. The list gets the replies."""
        replies = []

        def ask(number):
            def act(core):
                core.requests.ask(lambda it: replies.append(it.reply), "pay", payload(number), ns(timeout_s), **how)

            return lambda: self.world.command(at, act)

        for number in range(round(seconds * rate)):
            self.world.later(number / rate, ask(number))
        return replies

    def stream(self, at, seconds, **how):
        """Ask, and wait for the end. Gives each instance's share of the calls; `outcomes` counts the codes."""
        self.calls.clear()
        replies = self.start(at, seconds, **how)
        self.world.run(seconds)
        self.world.run_until(lambda: len(replies) == round(seconds * how.get("rate", 100)), 6)
        self.outcomes = Counter(reply.code or "ok" for reply in replies)
        return self.shares()

    def shares(self, since_ns=0):
        calls = Counter(name for at_ns, name in self.calls if at_ns >= since_ns)
        return Counter({name: count / calls.total() for name, count in calls.items()})

    def breakers(self):
        """The changes of all circuit breakers, in order."""
        told = (each for node in self.world.nodes.values() for each in node.events)
        return [each.event for each in sorted(told, key=lambda it: it.at_ns) if isinstance(each.event, BreakerChanged)]
