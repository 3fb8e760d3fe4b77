"""The DNS server of a real node. dnspython parses each response, so it must be well-formed."""

import random
import socket
import sys
from contextlib import asynccontextmanager
from functools import partial
from types import SimpleNamespace

import anyio
import dns.edns
import dns.flags
import dns.message
import dns.query
import dns.rcode
import pytest
from real_nodes import until
from seeds import seeds

from mpreg_core import NODE_SERVICE, Cluster, HealthCheck
from mpreg_dns import remote_nodes, server
from mpreg_dns.options import DnsOptions
from mpreg_dns.remote_nodes import NotFetchedError, RemoteNodes
from mpreg_dns.responder import Responder
from mpreg_node import ConfigProblems
from mpreg_node.api.catalog import cache as catalog_cache

pytestmark = pytest.mark.anyio


def app(name, service, *endpoints, **more):
    return Cluster(id=name, services=(service,), endpoints=[f"http://{it}/" for it in endpoints], **more)


APPS = (
    app("web-1", "web", "10.0.0.1:80", tags={"primary": "", "v": "1.2"}, capacity=3),
    app("web-2", "web", "10.0.0.2:81", "[fd00::2]:81"),
    app("web-3", "web", "10.0.0.3:80", status="unhealthy", tags={"old": ""}),
    app("Bill.1", "Billing.total", "10.0.1.1:90", tags={"primary": ""}),
    app("db-1", "db", "db.example.com:5432"),
    app("down-1", "down", "10.0.2.1:80", status="unhealthy"),
)
WEB = ["10.0.0.1", "10.0.0.2"]
NODATA, NXDOMAIN, REFUSED = "NOERROR", "NXDOMAIN", "REFUSED"
ANSWERS = [
    ("web.service.mpreg", "A", WEB),
    ("WeB.sErViCe.MpReG", "A", WEB),
    ("web.service.eu.west.mpreg", "A", WEB),
    ("web.service.eu.west.dc.mpreg", "ANY", WEB),
    ("web.service.mpreg", "AAAA", ["fd00::2"]),
    ("primary.web.service.mpreg", "SRV", ["1 3 80 0a000001.addr.mpreg."]),
    ("v=1.2.web.service.mpreg", "A", ["10.0.0.1"]),
    ("_web._primary.service.mpreg", "A", ["10.0.0.1"]),
    ("_web._tcp.mpreg", "A", WEB),
    ("_web._tcp.eu.west.mpreg", "A", WEB),
    (
        "_web._tcp.service.mpreg",
        "SRV",
        [
            "1 10922 81 0a000002.addr.mpreg.",
            "1 10922 81 fd000000000000000000000000000002.addr.mpreg.",
            "1 65535 80 0a000001.addr.mpreg.",
        ],
    ),
    ("billing.total.service.mpreg", "A", ["10.0.1.1"]),
    ("primary.billing.total.service.mpreg", "A", ["10.0.1.1"]),
    ("_billing.total._tcp.service.mpreg", "SRV", ["1 1 90 0a000101.addr.mpreg."]),
    ("db.service.mpreg", "A", ["db.example.com."]),
    ("db.service.mpreg", "SRV", ["1 1 5432 db.example.com."]),
    ("_db._tcp.service.mpreg", "A", NODATA),
    ("consul.service.mpreg", "A", ["127.0.0.1"]),
    ("g.node.mpreg", "A", ["127.0.0.1"]),
    ("bill.1.node.eu.west.mpreg", "A", ["10.0.1.1"]),
    ("0a000001.addr.mpreg", "A", ["10.0.0.1"]),
    ("mpreg", "NS", ["ns.mpreg."]),
    ("ns.mpreg", "A", ["127.0.0.1"]),
    *((name, "A", NODATA) for name in ("mpreg", "service.mpreg", "node.mpreg", "west.mpreg", "service.eu.west.mpreg")),
    *((f"{name}.service.mpreg", "A", NODATA) for name in ("down", "old.web", "total", "_tcp", "total._tcp", "2.web")),
    ("web.service.mpreg", "TXT", NODATA),
    ("billing.total.service.mpreg", "AAAA", NODATA),
    ("g.node.mpreg", "SRV", NODATA),
    *((f"{name}.service.mpreg", "A", NXDOMAIN) for name in ("nothing", "no-tag.web", "_nothing._tcp", "\\000\\255")),
    *((name, "A", NXDOMAIN) for name in ("web.service.mars.mpreg", "x.node.mpreg", "zz.addr.mpreg", "web.mpreg")),
    ("example.com", "A", REFUSED),
    ("web.service.consul", "A", REFUSED),
    ("mpreg", "AXFR", REFUSED),
]


@pytest.fixture
def serving(node):
    @asynccontextmanager
    async def opened(apps=APPS, **options):
        sections = {"services": True, "monitoring": {"metrics_port": 0}, "options": {"dns": {"port": 0, **options}}}
        runner = node("g", "global", "eu.west", **sections)
        async with runner as g:
            for each in apps:
                await g.register(each)
            await g.catalog_cache.sweep()
            port = runner.served["dns"].port

            async def ask(name, kind="A", *, tcp=False, at="127.0.0.1", **how):
                send = partial(dns.query.tcp if tcp else dns.query.udp, one_rr_per_rrset=True)
                return await anyio.to_thread.run_sync(send, dns.message.make_query(name, kind, **how), at, 10, port)

            yield SimpleNamespace(node=g, runner=runner, ask=ask, port=port)

    return opened


def texts(section):
    return [record.to_text() for rrset in section for record in rrset]


def counted(node, name="mpreg_dns_queries_total"):
    return {labels[0][1]: value for (each, labels), value in node.counters().items() if each == name and value}


@pytest.mark.slow
async def test_each_name_has_its_answer_by_udp_by_tcp_and_from_the_cache(serving):
    async with serving(ttl=7) as it:
        for name, kind, expected in ANSWERS:
            for tcp in (False, False, True):
                got = await it.ask(name, kind, tcp=tcp)
                assert (sorted(texts(got.answer)) or dns.rcode.to_text(got.rcode())) == expected, (name, kind)
                assert got.question[0].name.to_text(omit_final_dot=True) == name
                assert dns.flags.to_text(got.flags) == ("QR RD" if expected == REFUSED else "QR AA RD")
                assert {rrset.ttl for rrset in (*got.answer, *got.authority)} <= {7}
                soa = [(rrset.name.to_text(), rrset[0].minimum) for rrset in got.authority]
                assert soa == ([("mpreg.", 7)] if expected in (NODATA, NXDOMAIN) else [])
        assert sorted(texts((await it.ask("web.service.mpreg", "SRV")).additional)) == [*WEB, "fd00::2"]
        assert texts((await it.ask("mpreg", "SOA")).answer)[0].startswith("ns.mpreg. hostmaster.mpreg. ")
        assert (await it.ask("web.service.mpreg", rdclass="CH")).rcode() == dns.rcode.REFUSED


@pytest.mark.slow
async def test_cached_answers_rotate_and_follow_each_kind_of_change(serving):
    async def addresses(name):
        await it.node.catalog_cache.sweep()
        return texts((await it.ask(name)).answer)

    async with serving(domain="consul.") as it:
        assert [(await addresses("web.service.consul"))[0] for _ in range(4)] == WEB * 2
        assert (await addresses("new.service.consul"), await addresses("web-4.node.consul")) == ([], [])
        await it.node.heartbeat("web-1", status="degraded")
        assert await addresses("web.service.consul") == ["10.0.0.2"]
        await it.node.register(app("web-4", "web", "10.0.0.4:80", status="unhealthy"))
        assert await addresses("web-4.node.consul") == ["10.0.0.4"]
        await it.node.register(app("new-1", "new", "10.0.3.1:80"))
        assert await addresses("new.service.consul") == ["10.0.3.1"]


@pytest.mark.slow
async def test_answers_rotate_for_clients_with_a_new_cookie_in_each_query(serving):
    async with serving() as it:
        for n in range(4):
            got = await it.ask("web.service.mpreg", id=n, options=[dns.edns.CookieOption(bytes([n]) * 8, b"")])
            assert texts(got.answer)[0] == WEB[n % 2]


@pytest.mark.slow
async def test_a_host_name_in_the_zone_comes_with_its_present_addresses(serving):
    async def answer(name, kind="A", **how):
        return texts((await it.ask(f"{name}.service.mpreg", kind, **how)).answer)

    hosts = {"a": "web", "b": "a", "out": "db", "loop": "loop", "dead": "down", "link0": "web"}
    hosts |= {f"link{n + 1}": f"link{n}" for n in range(16)}
    async with serving([*APPS, *(app(name, name, f"{host}.service.mpreg") for name, host in hosts.items())]) as it:
        chain = ["a.service.mpreg.", "web.service.mpreg."]
        assert [await answer("b"), await answer("b")] == [chain + WEB, chain + WEB[::-1]]
        assert await answer("b", "CNAME") == chain[:1]
        assert await answer("b", flags=0) == await answer("_b._tcp") == WEB
        assert await answer("out") == ["db.service.mpreg.", "db.example.com."]
        assert await answer("loop") == await answer("dead") == await answer("link16") == []
        assert (await it.ask("link15.service.mpreg")).flags & dns.flags.TC
        assert (await answer("link15", tcp=True))[16:] == WEB
        assert texts((await it.ask("b.service.mpreg", "SRV")).additional) == [*WEB, "fd00::2"]
        await it.node.deregister("web-1")
        await it.node.catalog_cache.sweep()
        assert await answer("b") == [*chain, "10.0.0.2"]


async def test_the_fields_of_a_consul_registration_count_and_wrong_ones_do_not(serving):
    async def answer(name, kind="A"):
        return sorted(texts((await it.ask(f"{name}.mpreg", kind)).answer))

    def of_consul(n, service, status, **fields):
        tags = {f"consul.{name}": value for name, value in {"id": "x", **fields}.items()}
        return app(
            f"c{n}", service, f"10.0.0.{n}:80", tags=tags, capacity=5, checks=[HealthCheck(id="c", status=status)]
        )

    apps = [
        of_consul(1, "api", "healthy", addresses='{"lan_ipv6": {"address": "::1"}}'),
        of_consul(2, "api", "degraded", warning="0", omitted="port"),
        of_consul(3, "api", "degraded", warning="many", addresses="[", node="7", agent="wrong"),
        of_consul(4, NODE_SERVICE, "healthy", agent="Ext.1", node='{"address": "10.0.0.4"}'),
    ]
    async with serving(apps) as it:
        assert await answer("api.service") == ["10.0.0.1", "10.0.0.2", "10.0.0.3"]
        targets = ("1 0 0 0a000002", "1 1 80 0a000003", f"1 5 80 {1:032}")
        assert await answer("api.service", "SRV") == [f"{each}.addr.mpreg." for each in targets]
        assert await answer("ext.1.node") == ["10.0.0.4"]
        assert await answer(f"{NODE_SERVICE}.service") == await answer("c4.node") == await answer("wrong.node") == []
        assert await answer("consul.service") == ["127.0.0.1"]
        await it.node.register(app("own", NODE_SERVICE, "g", owner="g", checks=[HealthCheck(id="disk", ttl=60)]))
        await it.node.catalog_cache.sweep()
        assert await answer("consul.service") == []


@pytest.mark.slow
async def test_without_a_region_the_nearest_healthy_one_answers(serving, node):
    async with serving() as it, node("r", "regional", "us", above=it.runner) as r:
        cache = it.node.catalog_cache
        await r.register(app("far", "billing", "10.9.0.1:80"))
        await it.node.register(app("near", "billing", "10.0.0.9:80"))
        await until(lambda: "us" in cache.regions and len(getattr(cache.services.get("billing"), "instances", ())) == 2)
        assert texts((await it.ask("billing.service.mpreg")).answer) == ["10.0.0.9"]
        assert texts((await it.ask("billing.service.us.mpreg")).answer) == ["10.9.0.1"]
        await it.node.heartbeat("near", status="unhealthy")
        await cache.refresh("billing")
        assert texts((await it.ask("billing.service.mpreg")).answer) == ["10.9.0.1"]
        assert texts((await it.ask("billing.service.eu.west.mpreg")).answer) == []


@pytest.mark.slow
async def test_a_node_outside_the_pools_is_fetched(serving, node, monkeypatch):
    monkeypatch.setattr(remote_nodes, "CACHE_S", 600)

    async def answer(name, **how):
        got = await it.ask(name, **how)
        return texts(got.answer) or dns.rcode.to_text(got.rcode())

    async with serving() as it:
        regional = node("r", "regional", "us", above=it.runner)
        async with regional:
            local = node("l", "local", "us", above=regional)
            async with local, node("leaf.1", "cluster", "us", above=local):
                await until(
                    lambda: "leaf.1" in it.node._state.known_nodes()[0] and "us" in it.node.catalog_cache.regions
                )
                assert "leaf.1" not in it.node.catalog_cache.nodes
                await it.node.register(app("far-1", "far", "leaf.1.node.mpreg", "leaf.3.node.mpreg"))
                await it.node.catalog_cache.sweep()
                assert await answer("far.service.mpreg") == ["127.0.0.1"]
                assert await answer("leaf.1.node.mpreg") == ["127.0.0.1"]
                assert await answer("l.node.us.mpreg", tcp=True) == ["127.0.0.1"]
                assert await answer("leaf.1.node.eu.west.mpreg") == await answer("leaf.2.node.mpreg") == NXDOMAIN
                monkeypatch.setattr(server, "FETCHES_MAX", 0)
                assert (await answer("leaf.1.node.mpreg"), await answer("x.node.mpreg")) == (["127.0.0.1"], "SERVFAIL")


@pytest.mark.slow
async def test_an_answer_fits_its_transport(serving):
    async with serving([app(f"a{n}", "big", f"10.0.0.{n}:80") for n in range(100)]) as it:
        for kind in ("A", "SRV"):
            for how, size in (({}, 512), ({"payload": 800}, 800), ({"payload": 1232}, 1232), ({"payload": 100}, 512)):
                got = await it.ask("big.service.mpreg", kind, **how)
                assert (bool(got.flags & dns.flags.TC), got.edns) == (True, 0 if how else -1)
                assert size - 40 < len(got.wire) <= size
            whole = await it.ask("big.service.mpreg", kind, tcp=True)
            assert (len(set(texts(whole.answer))), whole.flags & dns.flags.TC) == (100, 0)
            large = await it.ask("big.service.mpreg", kind, payload=65_535)
            assert (len(set(texts(large.answer))), large.flags & dns.flags.TC) == (100, 0)
        assert (await it.ask("big.service.mpreg", use_edns=1)).rcode() == dns.rcode.BADVERS


async def test_an_uncertain_or_stale_answer_is_a_server_failure(serving, monkeypatch):
    async with serving() as it:
        cache = it.node.catalog_cache
        responder = Responder(cache, RemoteNodes(it.node.catalog_cache), DnsOptions(), "127.0.0.1")

        def code(name):
            responder.check_age()
            wire = responder.respond(dns.message.make_query(f"{name}.service.mpreg", "A").to_wire())
            return dns.rcode.to_text(dns.message.from_wire(wire).rcode())

        cache.unreachable = ("r-us",)
        assert [code("web"), code("down"), code("nothing")] == ["NOERROR", "SERVFAIL", "SERVFAIL"]
        assert [code("total"), code("total._tcp"), code("2.web")] == ["NOERROR"] * 3  # on the way to known names
        assert (await it.ask("web.service.mpreg")).rcode() == dns.rcode.NOERROR
        monkeypatch.setattr(catalog_cache, "STALE_S", -1)
        assert code("web") == "SERVFAIL"
        for tcp in (False, True):
            assert (await it.ask("web.service.mpreg", tcp=tcp)).rcode() == dns.rcode.SERVFAIL


@pytest.mark.slow
@pytest.mark.parametrize("frozen", ["r", "l"])
async def test_an_application_behind_a_frozen_hub_is_the_last_resort(serving, node, monkeypatch, frozen):
    monkeypatch.setattr(catalog_cache, "MOVING_S", 0)
    monkeypatch.setattr(catalog_cache, "SWEEP_S", 0.1)

    async def answer(service):
        return texts((await it.ask(f"{service}.service.mpreg")).answer)

    async def no_response(name, *call):
        return None if name == frozen else await query(name, *call)

    async with (
        serving([]) as it,
        (regional := node("r", "regional", "us", above=it.runner)) as r,
        node("l", "local", "us", above=regional) as local,
        node("x", "regional", "ap", it.runner) as other,
    ):
        cache, fetcher = it.node.catalog_cache, (it.node if frozen == "r" else r).fetcher
        await local.register(app("only-1", "only", "10.0.0.1:80"))
        await local.register(app("both-1", "both", "10.0.0.1:80"))
        await other.register(app("both-2", "both", "10.0.0.2:80"))
        await other.register(app("gone-1", "gone", "10.0.0.2:80"))
        await until(lambda: sum(i.is_available for s in cache.services.values() for i in s.instances) == 4)
        query = fetcher._query
        monkeypatch.setattr(fetcher, "_query", no_response)
        await until(lambda: cache.unreachable == (frozen,))
        await other.deregister("gone-1")
        await until(lambda: "gone" not in cache.services or cache.services["gone"].instances[0].status != "healthy")
        assert [await answer(name) for name in ("only", "both", "gone")] == [["10.0.0.1"], ["10.0.0.2"], []]
        await local.deregister("only-1")
        monkeypatch.setattr(fetcher, "_query", query)
        await until(lambda: sorted(cache.services) == ["both"])


def damaged(rng):
    name, kind, _ = rng.choice(ANSWERS)
    wire = bytearray(dns.message.make_query(name, kind, use_edns=rng.choice((-1, 0)), id=1).to_wire())
    at = rng.randrange(len(wire))
    match rng.randrange(5):
        case 0:
            return bytes(wire[:at]), True
        case 1:
            return bytes(wire + rng.randbytes(rng.randrange(1, 1500))), True
        case 2:
            return bytes(wire[:12] + b"\xc0\x0c" + wire[-4:]), True  # a name that points at itself
        case 3:
            wire[at] = rng.randrange(256)
            return bytes(wire), False
    return rng.randbytes(rng.randrange(60)), True


@pytest.mark.slow_except_first
@pytest.mark.parametrize("seed", seeds(2, 100))
async def test_malformed_queries_are_refused_and_counted(serving, seed):
    rng, queries = random.Random(seed), 400
    async with serving() as it:
        responder = Responder(it.node.catalog_cache, RemoteNodes(it.node.catalog_cache), DnsOptions(), "127.0.0.1")
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
            for number in range(1, queries + 1):
                query, is_malformed = damaged(rng)
                try:
                    response = responder.respond(query)
                except NotFetchedError as missing:
                    response = await responder.respond_after(missing, query)
                if response is not None and is_malformed:
                    assert (len(response), response[3] & 15 in (dns.rcode.FORMERR, dns.rcode.NOTIMP)) == (12, True), (
                        query
                    )
                elif response is not None and len(response) > 12:
                    assert dns.message.from_wire(response).id == int.from_bytes(query[:2])
                client.sendto(query, ("127.0.0.1", it.port))
                if number % 50 == 0:
                    await until(lambda number=number: sum(counted(it.node).values()) == number)
        assert counted(it.node) == responder.outcomes
        assert responder.outcomes["malformed"] > queries / 2
        for _ in range(20):
            query, _ = damaged(rng)
            async with await anyio.connect_tcp("127.0.0.1", it.port) as stream:
                await stream.send(rng.choice((len(query), 65_535)).to_bytes(2) + query)
        for tcp in (False, True):
            assert sorted(texts((await it.ask("web.service.mpreg", tcp=tcp)).answer)) == WEB
        assert it.node.health().checks["dns"].status == "healthy"


@pytest.mark.slow
@pytest.mark.usefixtures("virtual_clock")
async def test_idle_connections_are_evicted_and_time_out(serving, monkeypatch):
    monkeypatch.setattr(server, "connections_max", lambda at_most: 2)
    async with serving() as it:
        async with await anyio.connect_tcp("127.0.0.1", it.port) as old, await anyio.connect_tcp("127.0.0.1", it.port):
            assert (await it.ask("web.service.mpreg", tcp=True)).answer
            with pytest.raises(anyio.EndOfStream), anyio.fail_after(5):
                await old.receive()
        assert counted(it.node, "mpreg_dns_dropped_total") == {"evicted": 1}
        monkeypatch.setattr(server, "IDLE_S", 0.05)
        async with await anyio.connect_tcp("127.0.0.1", it.port) as idle:
            with pytest.raises(anyio.EndOfStream), anyio.fail_after(5):
                await idle.receive()


async def test_other_machines_need_to_be_allowed(serving, monkeypatch):
    with pytest.raises(ConfigProblems, match="because DNS has no authentication"):
        async with serving(host="0.0.0.0"):
            pass
    is_allowed = server._access_list(DnsOptions(allow=("10.0.0.0/8",)))
    hosts = ("10.1.2.3", "::ffff:10.1.2.3", "127.0.0.9", "::1", "11.0.0.1", "fe80::1%eth0")
    assert [host for host in hosts if not is_allowed(host)] == ["11.0.0.1", "fe80::1%eth0"]
    monkeypatch.setattr(server, "_access_list", lambda options: lambda host: False)
    async with serving() as it:
        for tcp in (False, True):
            got = await it.ask("web.service.mpreg", tcp=tcp)
            assert (got.rcode(), len(got.wire)) == (dns.rcode.REFUSED, 12)
        assert counted(it.node) == {"refused": 2}


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has more loopback addresses than one")
async def test_on_all_addresses_the_response_comes_from_the_one_that_was_queried(serving):
    async with serving(host="0.0.0.0", allow=["127.0.0.0/8"]) as it:
        assert (await it.ask("web.service.mpreg", at="127.64.0.5")).answer


@pytest.mark.parametrize(
    "options", [{"port": 70_000}, {"ttl": -1}, {"domain": "a..b"}, {"allow": ("10.0.0.1/8",)}, {"host": "example.com"}]
)
def test_a_wrong_option_is_refused(options):
    with pytest.raises(ValueError, match=f"expected (a )?{next(iter(options))}"):
        DnsOptions(**options)


@pytest.mark.slow
async def test_an_id_adds_no_address_to_a_node_or_to_an_id_in_lower_case(serving):
    apps = (app("db-1", "db", "10.0.0.1:80"), app("DB-1", "blog", "10.0.0.2:80"), app("G", "blog", "10.0.0.2:80"))
    async with serving(apps) as it:
        assert texts((await it.ask("DB-1.node.mpreg")).answer) == ["10.0.0.1"]
        assert texts((await it.ask("g.node.mpreg")).answer) == ["127.0.0.1"]
