"""The state machine. Consul is its model: a rule that needs a service or a check picks one that Consul lists."""

from urllib.parse import quote
from uuid import uuid4

from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, precondition, rule

from differential.agents import HOSTS
from differential.checked import POLLED
from differential.pair import OF_CATALOG, WITHIN_S


def one_of(*values):
    return st.sampled_from(values)


def fields(required=None, **optional):
    return st.fixed_dictionaries(required or {}, optional=optional)


PORTS = {"web": 8000, "web-1": 8001, "web:2": 8002, "db-1": 8003}
"""By service id. Each node adds an offset: of instances with the same address and port, Consul's DNS takes any one."""

PROXY_TAGS = [f"traefik.http.routers.r{n}.rule=Host(`{'a' * 10 * n}.test`)" for n in range(30)]

NODES, IDS, PICKS = one_of("machine", "hub"), one_of(*PORTS), one_of(*range(12))
EXTERNAL = one_of("ext-1", "ext-2")
STATUSES = one_of("passing", "warning", "critical")
TAGS = one_of(["primary"], [], ["v=2", "primary"], ["v=1", "v=2", "v"], ["Primary", "b", "b"], PROXY_TAGS)
TTL_CHECKS = fields(
    {"TTL": st.just("1h")}, Status=STATUSES, Notes=st.just("a note"), DeregisterCriticalServiceAfter=st.just("1h")
)
CHECKS = TTL_CHECKS | one_of(*POLLED)
SERVICES = fields(
    Address=one_of("127.64.1.1", "127.64.1.2", "::1"),
    Tags=TAGS,
    Meta=one_of({"team": "pay"}, {"team": "ops", "long": "x" * 500}),
    Weights=one_of({"Passing": 5, "Warning": 2}, {"Passing": 3, "Warning": 0}),
    EnableTagOverride=st.booleans(),
    TaggedAddresses=one_of(
        *({tag: {"Address": "127.64.1.9", "Port": 90}} for tag in ("wan", "lan", "lan_ipv4")),
        {"lan_ipv6": {"Address": "::1", "Port": 91}},
    ),
)
FILTERS = {
    "health/service/web": (
        "primary in Service.Tags",
        '"v=2" not in Service.Tags and Node.Node != hub',
        "Service.Meta.team == pay or Service.Port == 8001",
        "Checks.Status == critical",
        "Checks.Status != passing",
        "not (Service.Tags is empty)",
        'Service.ID matches "^web.[0-9]"',
        "team in Service.Meta",
        "Service.Weights.Passing == 5",
    ),
    "catalog/service/web": ("ServiceTags contains primary", "NodeMeta.rack == b", "ServiceMeta is not empty"),
    "catalog/nodes": ("Meta.rack != a", 'Node not matches "^ext"'),
    "catalog/node/machine": ("Service == web",),
    "health/state/any": ('ServiceID == ""', "ServiceName == db and Status != passing"),
    "agent/services": ("Service == web", "EnableTagOverride == true"),
    "agent/checks": ("Status == critical",),
}
READS = (
    *OF_CATALOG,
    *(f"{path}?filter={quote(it)}" for path, filters in FILTERS.items() for it in filters),
    *(f"{path}?node-meta=rack:b" for path in ("catalog/nodes", "catalog/services", "catalog/service/web")),
    *(f"health/{path}?node-meta=rack:b" for path in ("service/web", "checks/web", "state/any")),
    *(f"{view}/service/{it}" for view in ("catalog", "health") for it in ("web?tag=primary&tag=v=2", "WEB", "none")),
    *(f"{view}/node/{node}" for view in ("catalog", "health") for node in ("machine", "ext-1", "none")),
    *(f"health/state/{status}" for status in ("passing", "warning", "critical")),
    *(f"agent/{path}" for path in ("members", "service/web-1", "health/service/id/web-1", "health/service/name/web")),
    "health/service/db?dc=dc1&passing",
    *(f"A {name}.node" for name in ("hub", "machine", "ext-1", "none")),
    *(f"A {name}" for name in ("consul.service", "primary.web.service", "WEB.service.dc1", "none.service")),
    "AAAA web.service",
    "SRV _web._primary.service",
)


class Discovery(RuleBasedStateMachine):
    """`slow_steps` bounds the steps of a run that take seconds."""

    def __init__(self, pair, checked, slow_steps=1):
        super().__init__()
        self.pair, self.checked, self.slow_steps = pair, checked, slow_steps
        pair.clear()

    def _live(self, node):
        return node if node in self.pair.alive else "hub"

    def _pick(self, kind, pick, where=lambda it: True):
        """Return the node and the id of a service or check. Without any, the call goes to an unknown one."""
        listed = ((node, self.pair.consul[node].get(f"agent/{kind}")) for node in sorted(self.pair.alive))
        found = [(node, name) for node, each in listed for name, it in sorted(each.items()) if where(it)]
        return found[pick % len(found)] if found else ("hub", "unknown")

    def _put(self, node, path, body=None):
        with self.pair.step():
            self.pair.put(node, path, body)

    def _definition(self, check, owner, id_field):
        return {id_field: f"{owner}-{check}", **self.checked.definition(check)} if isinstance(check, str) else check

    # services

    @initialize(service=SERVICES, check=TTL_CHECKS)
    def first_service(self, service, check):
        self.register("machine", "web-1", service, [check])

    @rule(node=NODES, name=IDS, service=SERVICES, checks=st.lists(CHECKS, max_size=3, unique_by=str))
    def register(self, node, name, service, checks, replace=False):
        node = self._live(node)
        body = {"ID": name, "Name": _service_of(name), "Port": _port_of(name, node), **service}
        checks = [self._definition(it, name, "CheckID") for it in checks]
        body |= {"Check": checks[0]} if len(checks) == 1 else {"Checks": checks}
        self._put(node, "agent/service/register" + "?replace-existing-checks=true" * replace, body)

    @rule(pick=PICKS, service=SERVICES, checks=st.lists(TTL_CHECKS, max_size=2), replace=st.booleans())
    def register_again(self, pick, service, checks, replace):
        self.register(*self._pick("services", pick), service, checks, replace)

    @rule(node=NODES, wrong=one_of({"Connect": {"SidecarService": {}}}, {"Name": ""}, {"Weights": {"Passing": -1}}))
    def register_what_is_refused(self, node, wrong):
        self.register(node, "web", wrong, [])

    @rule(pick=PICKS)
    def deregister(self, pick):
        node, name = self._pick("services", pick)
        self._put(node, f"agent/service/deregister/{name}")

    @rule(node=NODES, tags=TAGS)
    def override_tags(self, node, tags):
        """Consul's agent takes the catalog's tags within minutes, so the service does not stay."""
        node, service = self._live(node), {"ID": "db-9", "Port": 8009, "EnableTagOverride": True}
        self._put(node, "agent/service/register", {**service, "Name": "db", "Tags": ["standby"]})
        entry = {"Node": node, "Address": HOSTS[node], "SkipNodeUpdate": True}
        self.pair.put("hub", "catalog/register", {**entry, "Service": {**service, "Service": "db", "Tags": tags}})
        self.pair.agree([("hub", read) for read in OF_CATALOG])
        self._put(node, "agent/service/deregister/db-9")

    # checks

    @rule(pick=PICKS, check=CHECKS)
    def add_check(self, pick, check):
        node, name = self._pick("services", pick)
        body = {"Name": f"{name}-extra", "ServiceID": name, **self._definition(check, name, "ID")}
        self._put(node, "agent/check/register", body)

    @rule(node=NODES, check=CHECKS)
    def add_node_check(self, node, check):
        self._put(self._live(node), "agent/check/register", {"Name": "disk", **self._definition(check, "node", "ID")})

    @rule(pick=PICKS)
    def remove_check(self, pick):
        node, name = self._pick("checks", pick)
        self._put(node, f"agent/check/deregister/{name}")

    @rule(pick=PICKS, status=STATUSES, output=one_of("", "fine", "größer\nals"), has_body=st.booleans())
    def update_ttl(self, pick, status, output, has_body):
        node, name = self._pick("checks", pick, lambda it: it["Type"] == "ttl")
        if has_body:
            self._put(node, f"agent/check/update/{name}", {"Status": status, "Output": output})
        else:
            verb = {"passing": "pass", "warning": "warn", "critical": "fail"}[status]
            self._put(node, f"agent/check/{verb}/{name}?note={quote(output)}")

    @precondition(lambda self: self.slow_steps)
    @rule(node=NODES)
    def expire_ttl(self, node):
        """The service has then been critical for longer than its `DeregisterCriticalServiceAfter`, and must stay."""
        self.slow_steps -= 1
        node, pair = self._live(node), self.pair
        check = {"TTL": "2s", "DeregisterCriticalServiceAfter": "100ms"}
        with pair.step(may_flap=True):
            pair.put(node, "agent/service/register", {"ID": "db-8", "Name": "db", "Port": 8008, "Check": check})
            pair.until_none(
                lambda: ["no expiry"] * (not pair.consul[node].get("agent/checks")["service:db-8"]["Output"])
            )
        self._put(node, "agent/service/deregister/db-8")

    @precondition(lambda self: self.slow_steps)
    @rule(node=NODES, successes=one_of(2, 0), failures=one_of(2, 3, 0), codes=st.tuples(*[one_of(200, 500, 429)] * 4))
    def cross_thresholds(self, node, successes, failures, codes):
        """The application holds each request, so both sides have had the same results when the next one comes."""
        self.slow_steps -= 1
        node, pair, keys = self._live(node), self.pair, (uuid4().hex, uuid4().hex)
        check = {"Name": "held", "Interval": "1s", "Timeout": "60s"}
        check |= {"SuccessBeforePassing": successes, "FailuresBeforeCritical": failures}
        pair.calls.append(f"{node}: register the HTTP check {check}")
        requests = [self.checked.held[key] for key in keys]
        for side, key in zip(pair.sides, keys, strict=True):
            reply = side[node].call("PUT", "agent/check/register", {**check, "HTTP": f"{self.checked.url}/held/{key}"})
            assert reply.status == 200, reply
        waiting = [it.get(timeout=WITHIN_S) for it in requests]
        for code in codes:
            pair.calls.append(f"the check gets {code}")
            for it in waiting:
                it.put(code)
            waiting = [it.get(timeout=WITHIN_S) for it in requests]
            pair.agree()
        self._put(node, "agent/check/deregister/held")
        for it in waiting:
            it.put(200)

    @rule(pick=PICKS, of_node=st.booleans(), query=one_of("true", "true&reason=new+disk", "false"))
    def maintenance(self, pick, of_node, query):
        node, name = self._pick("services", pick)
        self._put(node, f"agent/{'maintenance' if of_node else f'service/maintenance/{name}'}?enable={query}")

    # nodes without an agent

    @rule(at=NODES, node=EXTERNAL, name=IDS, service=st.none() | SERVICES, checks=fields(own=STATUSES, node=STATUSES))
    def catalog_register(self, at, node, name, service, checks):
        body = {"Node": node, "Address": f"127.64.2.{node[-1]}", "NodeMeta": {"rack": "b"}, "Checks": []}
        if service is not None:
            body["Service"] = {"ID": name, "Service": _service_of(name), "Port": _port_of(name, node), **service}
            if "own" in checks:
                body["Checks"] += [{"CheckID": f"{name}-up", "Name": "up", "Status": checks["own"], "ServiceID": name}]
        if "node" in checks:
            body["Checks"] += [{"CheckID": "ping", "Name": "ping", "Status": checks["node"], "Output": "1 ms"}]
        self._put(self._live(at), "catalog/register", body)

    @rule(at=NODES, node=EXTERNAL, part=one_of({}, {"CheckID": "ping"}, {"CheckID": "web-up"}) | fields(ServiceID=IDS))
    def catalog_deregister(self, at, node, part):
        self._put(self._live(at), "catalog/deregister", {"Node": node, **part})

    # reads, restarts and deaths

    @rule(node=NODES)
    def read_everything(self, node):
        self.pair.agree([(self._live(node), read) for read in READS])

    def _kill(self, node):
        """Consul stores the status of a TTL check only with an update, so each gets one, as from a live application."""
        for name, it in self.pair.consul[node].get("agent/checks").items():
            if it["Type"] == "ttl":
                self.pair.put(node, f"agent/check/update/{name}", {"Status": it["Status"], "Output": it["Output"]})
        self.slow_steps -= 1
        self.pair.kill(node)

    @precondition(lambda self: self.slow_steps and "machine" in self.pair.alive)
    @rule(node=NODES)
    def restart(self, node):
        self._kill(node)
        self.pair.start(node)
        self.pair.agree()
        self.read_everything("machine")

    @precondition(lambda self: self.slow_steps and "machine" in self.pair.alive)
    @rule()
    def machine_dies(self):
        with self.pair.step():
            self._kill("machine")

    @precondition(lambda self: "machine" not in self.pair.alive)
    @rule()
    def machine_returns(self):
        with self.pair.step(may_flap=True):
            self.pair.start("machine")


def _service_of(name):
    return "web" if name.startswith("web") else "db"


def _port_of(name, node):
    return PORTS.get(name, 8004) + 100 * (*HOSTS, "ext-1", "ext-2").index(node)
