"""The dashboard in a headless Chromium. Skipped if `chromium` and `chromedriver` are not installed."""

import time
from types import SimpleNamespace

import pytest
from browser import browser, is_installed
from dashboards import called, seen, served, show
from msgspec.structs import replace

from mpreg_core import (
    Concurrency,
    Coordinates,
    Decision,
    FindingView,
    FrameDropped,
    HubView,
    Identity,
    Instance,
    MemberChanged,
    NotFoundError,
    PoolSeen,
    Reply,
    StateEntry,
    Traffic,
    UnauthenticatedError,
    UnavailableError,
)

__all__ = ["served"]

pytestmark = [
    pytest.mark.skipif(not is_installed(), reason="needs chromium and chromedriver"),
    pytest.mark.xdist_group("browser"),
    pytest.mark.timeout(180),
    pytest.mark.slow,
]

HOSTILE = "<img src=x onerror=alert(1)>"


@pytest.fixture(scope="module")
def window():
    with browser() as opened:
        yield opened


@pytest.fixture
def page(window):
    """The browser, which has forgotten the page of the test before."""
    yield window
    window.open("about:blank")
    window.complaints()


def rows(page, section):
    """The first line of each cell of a section's table, once it has rows."""
    found = f"[...document.querySelectorAll('#{section} tbody tr')]"
    return page.wait(f"{found}.map((row) => [...row.cells].map((it) => it.innerText.trim().split('\\n')[0]))")


def names(page):
    return page.run("return [...document.querySelectorAll('#tree b')].map((each) => each.textContent)")


def test_it_shows_what_is_wrong_who_is_there_and_what_happens(node, served, page):
    show(node, seen("b", status="failed"), seen("c"))
    with served() as running:
        page.open(running.url)
        page.wait("document.querySelectorAll('#tree [role=treeitem]').length === 3")
        assert page.text("#verdict") == "1 critical problem. 3 nodes: 1 failed, 2 alive."
        finding = page.text("#findings-list")
        assert all(word in finding for word in ("hub r does not answer", "much", "start it"))
        assert names(page) == ["a", "b", "c"], "what has failed comes first"
        running.say(MemberChanged("failed", node.views[1].member, "alive", "probe"))
        page.wait("document.getElementById('feed-list').innerText.includes('b failed in pool local:a')")
        resources = page.run("return performance.getEntriesByType('resource').map((each) => each.name)")
        assert all(name.startswith(running.url) for name in resources)
        assert page.complaints() == []


def test_of_a_lost_hub_the_pool_above_has_the_last_word_and_what_was_below_is_not_known(node, served, page):
    lost, back = seen("r", "regional", "failed"), seen("s", "regional", "alive")

    async def federation():
        return [
            PoolSeen("global", "global", "a", 100.0, [seen("a", "global", parent=None), lost, back]),
            PoolSeen("regional:r", "regional", "r", 50.0, [replace(lost, status="alive"), seen("x", parent="r")]),
            PoolSeen("regional:s", "regional", "s", 99.0, [back, seen("y", parent="s")]),
        ]

    node.federation = federation
    with served() as running:
        page.open(running.url)
        page.wait("document.querySelectorAll('#tree [role=treeitem]').length === 5")
        signs = "return [...document.querySelectorAll('#tree .sign')].map((each) => each.ariaLabel)"
        said = dict(zip(names(page), page.run(signs), strict=True))
        assert said == {"a": "alive", "r": "failed", "x": "unknown", "s": "alive", "y": "alive"}


def test_a_node_that_moved_is_shown_if_its_hub_is_silent_and_one_that_stopped_is_not(node, served, page):
    stopped, moved = (replace(seen(name, status="left"), since=since) for name, since in (("x", 60.0), ("y", 40.0)))

    async def federation():
        return [
            PoolSeen("local:a", "local", "a", 100.0, [seen("a", "local", parent=None), stopped, moved]),
            PoolSeen("local:r", "local", "r", 50.0, [seen("x"), seen("y")]),
        ]

    node.federation = federation
    with served() as running:
        page.open(running.url)
        page.wait("document.querySelectorAll('#tree [role=treeitem]').length > 0")
        assert sorted(names(page)) == ["a", "y"]


def test_a_hub_of_which_only_the_place_is_known_is_not_known(node, served, page):
    show(node, seen("b"))
    node.hubs = lambda: [HubView("far", "regional", "us", "alive", False, None, None, None, None, (), ())]
    with served() as running:
        page.open(running.url)
        page.wait("document.querySelectorAll('#tree [role=treeitem]').length")
        assert "3 nodes: 1 unknown, 2 alive" in page.text("#verdict")
        page.run("document.querySelector('#tree .row.unknown').click()")
        assert page.text("#details-body").split() == [
            "Status",
            "?",
            "unknown",
            "Tier",
            "regional",
            "hub",
            "Region",
            "us",
        ]
        assert page.complaints() == []


def test_names_from_the_network_are_text(node, served, page):
    show(node, seen(HOSTILE))
    node.findings = lambda: [FindingView("warning", HOSTILE, HOSTILE, 5.0, HOSTILE, HOSTILE, "x")]
    with served() as running:
        page.open(running.url)
        page.wait("document.querySelectorAll('#tree [role=treeitem]').length === 2")
        page.run("document.querySelectorAll('#tree [role=treeitem]')[1].click()")
        assert page.text("#details-title") == HOSTILE
        assert page.run("return document.querySelectorAll('img').length") == 0
        assert page.complaints() == []


def test_frames_that_are_dropped_at_each_start_are_no_news(node, served, page):
    show(node)
    with served() as running:
        running.say(FrameDropped("gossip", "unknown_channel", "10.0.0.1:9", 1))
        running.say(FrameDropped("gossip", "not_sealed", "10.0.0.2:9", 2))
        page.open(running.url)
        page.wait("document.getElementById('feed-list').innerText.includes('not_sealed')")
        assert "unknown_channel" not in page.text("#feed-list")
        assert "a dropped 2 frames from 10.0.0.2:9 on the gossip port: not_sealed" in page.text("#feed-list")
        page.run("document.getElementById('feed-all').click()")
        assert "unknown_channel" in page.text("#feed-list")


def test_a_keyboard_suffices(node, served, page):
    show(node, seen("b"), seen("c"))
    down, left, right, enter, escape = "\ue015", "\ue012", "\ue014", "\ue007", "\ue00c"
    with served() as running:
        page.open(running.url)
        page.wait("document.querySelectorAll('#tree [role=treeitem]').length === 3")
        page.run("document.querySelector('#tree [tabindex=\"0\"]').focus()")
        page.keys(left)
        assert names(page) == ["a"]
        page.keys(right + down + down + enter)
        assert page.text("#details-title") == "c"
        page.keys(escape)
        assert page.run("return document.activeElement.querySelector('b').textContent") == "c"
        page.keys("/b")
        assert names(page) == ["a", "b"], "the search shows what it finds, and the hubs above"


def test_of_a_thousand_nodes_it_shows_the_failed_ones_and_counts_the_others(node, served, page):
    members = [seen(f"n{number}", status="failed" if number == 777 else "alive") for number in range(1_000)]
    show(node, *members, unlisted=500)
    with served() as running:
        page.open(running.url)
        page.wait("document.querySelectorAll('#tree [role=treeitem]').length")
        assert names(page) == ["a", "n777"]
        assert "999 more nodes, all alive" in page.text("#tree")
        page.run("document.querySelector('#tree .more').click()")
        assert len(names(page)) == 102, "a click shows the next hundred"
        assert "1,501 nodes" in page.text("#verdict")


def test_a_node_with_a_critical_finding_is_marked_in_words_also_among_many(node, served, page):
    hub = replace(seen("hub", "local"), coordinates=Coordinates(48.9, 2.4))
    show(node, hub, *(replace(seen(f"n{number}", parent="hub"), coordinates=None) for number in range(100)))
    node.findings = lambda: [
        FindingView(severity, "its disk is full", where, 5.0, "much", "free space", "storage")
        for severity, where in (("critical", "n77"), ("warning", "n5"))
    ]
    with served() as running:
        page.open(running.url)
        page.wait("document.querySelectorAll('#tree [role=treeitem]').length")
        assert names(page) == ["a", "hub", "n77"]
        assert page.text("#tree [data-key='node n77']").split() == ["▲", "n77", "eu", "critical", "problem"]
        assert page.text("#tree [data-key='node hub'] .below") == "100 nodes: 1 with a critical problem, 99 alive"
        page.wait("document.querySelector('#map-picture .land')?.getAttribute('d')")
        assert "eu: 1 unhealthy" in page.run(
            "return [...document.querySelectorAll('.place text')].map((it) => it.textContent)"
        )


def test_symptoms_are_below_their_cause_and_the_tolerance_is_shown(node, served, page):
    symptom = FindingView("warning", "r is silent", "r", 5.0, "", "", "dead_hub", cause="partition")
    node.findings = lambda: [
        FindingView("warning", "eu is cut off", "eu", 5.0, "", "", "partition", (symptom,)),
        symptom,
    ]
    with served() as running:
        page.open(running.url)
        page.wait("document.querySelectorAll('#tolerance td').length")
        assert page.text("#verdict").startswith("1 warning.")
        click(page, "#findings summary")
        assert "r is silent" in page.text("#findings-list li:only-child")
        assert page.text("#tolerance-counts").endswith("1 node, 0 regions.")
        assert rows(page, "tolerance") == [["region eu", "<b>pay", "global", "\N{EN DASH}"]]


def test_the_map_shows_each_place_once_and_what_failed_there(node, served, page):
    dublin, paris = Coordinates(53.3, -6.3), Coordinates(48.9, 2.4)
    members = [seen("b", "local"), seen("c", "local", "failed"), seen("d")]
    show(node, *(replace(each, coordinates=at) for each, at in zip(members, (dublin, paris, paris), strict=True)))
    with served() as running:
        page.open(running.url)
        page.wait("document.querySelector('#map-picture .land')?.getAttribute('d')")
        places = "return [...document.querySelectorAll('.place > g')].map((each) => each.getAttribute('aria-label'))"
        assert sorted(page.run(places)) == ["b: 1 node, 1 alive", "eu: 2 nodes, 1 failed, 1 alive"]
        assert "1 node without coordinates" in page.text("#map")
        page.run("document.querySelector('.place:has(.failed)').dispatchEvent(new Event('click'))")
        assert page.text("#details-title") == "c"
        assert page.complaints() == []


def test_it_tells_two_places_of_a_region_apart(node, served, page):
    dublin, rome = Coordinates(53.3, -6.3), Coordinates(41.9, 12.5)
    members = [seen("b", "local"), seen("c"), seen("d", "local"), seen("e")]
    show(node, *(replace(each, coordinates=at) for each, at in zip(members, (dublin, dublin, rome, rome), strict=True)))
    with served() as running:
        page.open(running.url)
        page.wait("document.querySelector('#map-picture .land')?.getAttribute('d')")
        labels = page.run("return [...document.querySelectorAll('.place text')].map((it) => it.textContent)")
        assert {"b +1", "d +1"} <= set(labels)


def test_the_names_of_neighbours_do_not_cover_each_other(node, served, page):
    places = {"a-long-name-in-the-west": 0.0, "a-long-name-in-the-east": 4.0}
    show(node, *(replace(seen(name), coordinates=Coordinates(50.0, at)) for name, at in places.items()))
    with served() as running:
        page.open(running.url)
        boxes = page.wait("[...document.querySelectorAll('.place text')].map((it) => it.getBoundingClientRect())")
        upper, lower = sorted(boxes, key=lambda it: it["top"])
        assert upper["bottom"] <= lower["top"]


def test_it_shows_decisions(node, served, page):
    votes = {"a": True, "b": False}
    node.decisions = [Decision("p", "max_load", {"x": 1}, "a", "pending", votes, 2, 3, 4.0, None, 0.6)]
    with served() as running:
        page.open(running.url)
        page.wait("document.querySelector('#proposals li')")
        assert "max_load" in page.text("#proposals")
        assert "pending with 1 vote (quorum 2) For: a Against: b" in " ".join(page.text("#proposals").split())
        assert page.complaints() == []


def test_it_says_since_when_it_cannot_reach_the_node_and_goes_on_when_it_can(node, served, page):
    with served() as running:
        page.open(running.url)
        page.wait("document.querySelectorAll('#tree [role=treeitem]').length")
    page.wait("document.getElementById('trouble').innerText.includes('cannot reach a since')")
    assert page.text("#verdict") == "Status unknown."
    with served(running.port):
        page.wait("document.getElementById('trouble').hidden")


class Viewers:
    """One token is good. `refused` counts the others."""

    refused = 0

    def identify(self, token, wall_ms):
        if token != "good":
            self.refused += 1
            raise UnauthenticatedError("expected a token")
        return Identity("somebody", "viewer", 0)

    def is_revoked(self, identity, wall_ms):
        return False


class TestWithTokens:
    @pytest.fixture
    def authenticator(self):
        return Viewers()

    def test_it_asks_for_a_token_and_keeps_it_in_the_tab_alone(self, authenticator, served, page):
        with served() as running:
            page.open(running.url)
            page.wait("!document.getElementById('login').hidden")
            assert page.text("main") == ""
            page.run("document.getElementById('token').focus()")
            page.keys("good\ue007")
            page.wait("document.querySelectorAll('#tree [role=treeitem]').length")
            assert page.text("#login") == ""
            assert authenticator.refused == 1, "a page that waits for a token does not fill the audit log"
            assert page.run("return [document.cookie, localStorage.length, location.href]") == ["", 0, running.url]


def instance(service, id, **more):
    place = {"kind": "application", "node": "a", "hub": "a", "region": "eu", "status": "healthy"}
    return Instance(service=service, id=id, **place | more)


SERVICES = "[...document.querySelectorAll('#services tbody th')].map((each) => each.textContent)"


def click(page, selector):
    page.run("document.querySelector(arguments[0]).click()", selector)


def test_of_thousands_of_services_the_sick_ones_come_first_and_the_others_by_page_or_search(node, served, page):
    show(node)
    node.instances = [instance(f"s{number:04}", f"i{number}") for number in range(5_000)]
    node.instances.append(instance("zoo", "z", status="unhealthy"))
    node.findings = lambda: [FindingView("critical", "zoo is down", "zoo", 5.0, "", "", "no_healthy_instance")]
    with served() as running:
        page.open(running.url)
        assert page.wait(f"{SERVICES}.length && {SERVICES}") == ["zoo", *(f"s{number:04}" for number in range(10))]
        click(page, "#services-next")
        page.wait(f"{SERVICES}[0] === 's0010'")
        assert page.text("#services-note") == "Page 2."
        for text, wanted in (("s499", [f"s499{digit}" for digit in range(10)]), ("i77", ["s0077"]), ("x", [])):
            page.run("const it = document.getElementById('services-search'); it.value = ''; it.focus()")
            page.keys(text)
            page.wait(f"{SERVICES}.join() === '{','.join(wanted)}'")
            assert not page.text("#services-next")
        assert page.text("#services-note") == "No service matches."
        click(page, "#findings-list button")
        assert rows(page, "instances")[0][:2] == ["z", "unhealthy"]


def test_a_service_shows_its_checks_and_breakers_as_text(node, served, page):
    show(node)
    busy = Traffic(12.0, 1.5, 2.2, 2.2, ((44, 50), (68, 2)), Concurrency("adaptive", 4, 3, 1, 40.0))
    ejected = {"breaker": "open", "breaker_reason": HOSTILE, "check": HOSTILE, "output": HOSTILE}
    node.instances = [
        *(instance(HOSTILE, f"i{number}") for number in range(59)),
        instance(HOSTILE, HOSTILE, tags={HOSTILE: HOSTILE}, endpoints=(HOSTILE,), traffic=busy, **ejected),
    ]
    with served() as running:
        page.open(running.url)
        assert rows(page, "services")[0][:3] == [HOSTILE, "degraded", "59/60"]
        click(page, "#services tbody a")
        assert rows(page, "instances")[0][1:4] == ["ejected", "eu", "3 of 4 (adaptive), 1 queued"]
        first = page.text("#instances tbody th")
        assert (first.count(HOSTILE), "breaker open" in first, "Attempts failed" in first) == (7, True, True)
        click(page, "#instances button")
        assert (len(rows(page, "instances")), page.text("#instances button")) == (40, "20 more")
        assert page.run("return document.querySelectorAll('img').length") == 0
        assert page.complaints() == []
        click(page, "#lead a")

        async def refusing(*_, **__):
            raise UnavailableError("r did not answer")

        node.catalog = refusing
        page.wait("document.getElementById('services-note').innerText.includes('cannot be read: r did not answer')")
        assert not page.text("#trouble"), "the rest of the page goes on"


def test_a_service_has_a_url_that_opens_it(node, served, page):
    show(node)
    node.instances = [instance(HOSTILE, "odd"), *(instance(f"s{number:02}", f"i{number}") for number in range(40))]
    opened = "document.querySelector('.has-service #instances tbody th')?.firstChild.data"
    with served() as running:
        page.open(running.url)
        page.wait(f"{SERVICES}.length")
        click(page, "#services tbody a")
        clicked = page.run("return location.href")
        page.run("history.back()")
        page.wait(f"!{opened} && {SERVICES}.length === 10")
        for url, wanted in ((clicked, "odd"), (f"{running.url}#services/s39", "i39")):
            page.open("about:blank")
            page.open(url)
            page.wait(f"{opened} === '{wanted}'")
        assert page.complaints() == []
        page.run("location.hash = '#services/100%'")
        page.wait("document.getElementById('instances-note').innerText.includes('there is no service')")


def words(page, selector):
    return " ".join(page.text(selector).split())


def test_all_figures_agree_and_an_error_leads_to_its_instance_and_kind(node, served, page):
    far = replace(seen("u", "local"), region="us", coordinates=Coordinates(39.0, -77.5))
    show(node, far, replace(seen("b"), coordinates=Coordinates(48.9, 2.4)))
    node.instances = [instance(HOSTILE, HOSTILE, tags={"version": "2"})]
    called(node, HOSTILE)
    total = ["20", "30 %", "2.2 ms", "2.2 ms"]
    with served() as running:
        page.open(running.url)
        page.wait("document.querySelector('#services a.critical')")
        assert rows(page, "services") == [[HOSTILE, "has errors", "1/1", *total]]
        assert page.text("#tiles").splitlines()[1::2] == ["20 req/s", *total[1:], "20 %"]
        assert words(page, "#flows tbody") == "eu 20 60 % locally 20 % in us 20 % not answered"
        marks = "return [...document.querySelectorAll('.flow title, .flow-label')].map((it) => it.textContent)"
        assert page.run(marks) == ["eu to us: 4 req/s", "12 req/s local", "4 req/s", "4 req/s not answered"]
        assert "1 service with errors" in page.text("#verdict")
        click(page, "#services a.critical")
        assert rows(page, "errors") == [
            ["overloaded", "none answered", "a", "40", "20 %"],
            ["handler_failed", HOSTILE, "a", "20", "10 %"],
        ]
        by_instance = [(it[0], it[1], it[4]) for it in rows(page, "instances")]
        assert by_instance == [(HOSTILE, "has errors", "12"), ("far", "gone", "4"), ("No instance answered", "", "4")]
        assert [it[:3] for it in rows(page, "versions")] == [["unknown", "0", "4"], ["2", "1", "12"]]
        assert rows(page, "callers") == [[HOSTILE, "eu", *total]]
        assert page.run("return ['#charts canvas', 'img'].map((it) => document.querySelectorAll(it).length)") == [4, 0]
        click(page, "#errors-earlier")
        page.wait("document.querySelector('#tiles dd').innerText === '0.67 req/s'")
        assert page.complaints() == []


def test_a_past_burst_between_regions_without_coordinates_is_on_the_map(node, served, page):
    show(node, replace(seen("u", "local"), region="us"))
    called(node, "chat")
    operations, feature = node.feature("operations"), node.feature

    async def collect(service, window):
        return node.calls if window > 60 else replace(node.calls, nodes=[])

    operations.calls.collect = collect
    node.feature = lambda name: operations if name == "operations" else feature(name)
    with served() as running:
        page.open(running.url)
        assert page.wait("document.querySelector('.flow title')?.textContent") == "eu to us: 0.13 req/s"
        assert "Set node.coordinates" in page.text("#map")
        assert page.run("const it = document.getElementById('window'); it.focus(); return it.value") == "300"
        page.keys("1")
        page.wait("document.querySelector('#tiles dd').innerText === '0 req/s'")


def test_a_latency_has_two_digits_at_most(served, page):
    with served() as running:
        page.open(running.url)
        shown = page.run("return import('./ui/figures.js').then((it) => [0.234, 481, 999, 15400].map(it.latency))")
        assert shown == ["0.23 ms", "480 ms", "1 s", "15 s"]


def test_it_says_that_there_are_no_services_and_whose_calls_are_missing(node, served, page):
    show(node)
    node.instances = []
    with served() as running:
        page.open(running.url)
        page.wait("document.getElementById('services-note').innerText.startsWith('There are no services yet')")
        called(node, "constructor", unreachable=["x"])
        assert rows(page, "services")[0][:4] == ["constructor", "no instance", "0/0", "20"]
        assert "Requests from x are missing" in page.text("#lead-note")


def test_it_says_that_a_bound_has_delayed_or_cut_the_traffic(node, served, page, monkeypatch):
    monkeypatch.setattr("mpreg_admin_http.routes.traffic.ROWS_MAX", 2)
    show(node)
    called(node, "chat")
    node.instances, node.is_over_budget = [instance("chat", "chat-1")], True
    with served() as running:
        page.open(running.url)
        note = page.wait("document.getElementById('lead-note').innerText")
        page.wait("document.getElementById('services-note').innerText.includes('refreshed less often')")
        assert rows(page, "services")[0][2] == "1/1"
    assert "refreshed less often" in note
    assert "leave out 1 row " in note


def test_pools_with_the_same_strategies_share_a_row(node, served, page):
    async def federation():
        used = {"a": {"gossip": "epidemic"}, "b": {"gossip": HOSTILE}, "c": {"gossip": "epidemic"}, "old": {}}
        return [PoolSeen(hub, "local", hub, 5.0, [], strategies=it) for hub, it in used.items()]

    node.federation = federation
    with served() as running:
        page.open(running.url)
        assert {it[0]: it[4] for it in rows(page, "pools")} == {"a, c": "epidemic", "b": HOSTILE, "old": "unknown"}


def test_proposals_for_internal_keys_are_words_and_no_json(node, served, page):
    swap = {"epoch": 0, "swap": {"family": "failure_detector", "to": {"use": "phi"}}}
    values = [
        ("mpreg.strategies", swap),
        ("mpreg.strategies", {"epoch": 1, "runs": {"gossip": {"use": "plumtree"}}}),
        ("mpreg.locks/a/b", {"holder": "till-1", "id": "x"}),
        ("mpreg.locks/a/b", None),
        ("mpreg.new", {"secret": 1}),
        ("mpreg.policy/chat", {"balancer": "home"}),
    ]
    node.decisions = [
        Decision(f"p{at}", key, value, "a", "committed", {"a": True}, 1, 1, 4.0 - at, 4.0)
        for at, (key, value) in enumerate(values)
    ]
    with served() as running:
        page.open(running.url)
        page.wait("document.querySelectorAll('#proposals li').length")
        assert page.run(
            "return [...document.querySelectorAll('#proposals li p:first-child')].map((p) => p.innerText)"
        ) == [
            "Strategies: swap of failure detector to phi started",
            "Strategies: gossip is plumtree",
            "Lock a/b: acquired by till-1",
            "Lock a/b: released",
            "mpreg.new: internal record",
            "Service policy chat: balancer home",
        ]


def test_the_feed_has_what_happened_in_other_pools_before_the_page_was_opened(node, served, page):
    async def federation():
        below = PoolSeen("regional:r", "regional", "r", time.time(), [seen("r", "regional")])
        return [PoolSeen("global", "global", "a", time.time(), [seen("a", "global", parent=None)]), below]

    async def request(service, payload, **how):
        events = [{"type": "MemberChanged", "change": "failed", "member": {"id": HOSTILE}}, {"type": "MemberChanged"}]
        told = [{"at": 5.0, "node": "r", "pool": "regional:r", "event": each} for each in events]
        return Reply({"last": "r-2", "at": 6.0, "events": told if payload["last"] == "all" else []}, "r", (), 0.0)

    node.federation, node.request = federation, request
    with served() as running:
        page.open(running.url)
        page.wait("document.querySelectorAll('#feed-list li').length === 2")
        assert page.text("#feed-list .critical") == f"00:00:05 {HOSTILE} failed in pool regional:r"
        assert page.complaints() == []


ROWS = "[...document.querySelectorAll('#store tbody td:first-child')].map((each) => each.textContent)"


def test_keys_are_browsed_by_page_and_prefix_and_their_values_are_text(node, served, page):
    values = {f"k/{number:02}": number for number in range(20)} | {HOSTILE: [HOSTILE] * 9, "big": 2**63 - 1}
    for key, value in values.items():
        node.state.entries["federation", key] = StateEntry(key, value, "v1", 1, "last_write_wins", "federation")
    with served() as running:
        page.open(running.url)
        assert page.wait(f"{ROWS}.length && {ROWS}") == sorted(values)[:15]
        assert f"big {2**63 - 1} federation last_write_wins never" in words(page, "#store")
        click(page, "#store summary")
        assert page.text("#store pre").count(HOSTILE) == 9
        assert page.run("return document.querySelectorAll('img').length") == 0
        click(page, "#store-next")
        page.wait(f"{ROWS}.join() === '{','.join(sorted(values)[15:])}'")
        assert not page.text("#store-next")
        page.run("document.getElementById('store-prefix').focus()")
        page.keys("k/0")
        page.wait(f"{ROWS}.join() === '{','.join(f'k/0{digit}' for digit in range(10))}'")
        page.keys("x")
        page.wait("document.getElementById('store-note').innerText.startsWith('No keys with this prefix.')")
        assert page.complaints() == []


def test_locks_and_queues_are_browsed_and_a_missing_plugin_is_reported(node, served, page):
    with served() as running:
        page.open(running.url)
        page.wait("document.getElementById('store-note').innerText.startsWith('No keys.')")
        click(page, "#store [value=locks]")
        page.wait(f"{ROWS}.join() === 'cron'")
        assert words(page, "#store tbody").startswith("cron leader pool till-1, ")
        assert words(page, "#store tbody").endswith(" 9 till-2")
        click(page, "#store [value=queues]")
        page.wait(f"{ROWS}.join() === 'mail'")
        assert words(page, "#store tbody") == "mail local:a 2 0 0 0 9 B 1 s"

        async def missing():
            raise NotFoundError("this node has no feature 'locks'")

        node.feature = lambda _: SimpleNamespace(all=missing)
        click(page, "#store [value=locks]")
        page.wait("document.getElementById('store-note').innerText.includes('cannot be read: this node has no')")
        assert not page.text("#trouble"), "the rest of the page goes on"


def test_a_link_keeps_the_focus_when_its_figure_changes(node, served, page):
    show(node)
    node.instances = [instance("chat", "chat")]
    called(node, "chat")
    with served() as running:
        page.open(running.url)
        for link, share in (("#services a.critical", "12.5 %"), ("#tiles a", "16.7 %")):
            page.wait(f"document.querySelector('{link}')")
            page.run(f"document.querySelector('{link}').focus()")
            node.calls.nodes[0].groups.pop()
            page.wait(f"document.querySelector('{link}').innerText === '{share}'")
            assert page.run(f"return document.activeElement.matches('{link}')")


def test_an_address_stays_selected_when_the_output_of_a_check_changes(node, served, page):
    show(node)
    node.instances = [instance("chat", "c", endpoints=("chat.example:80",), output="took 1 ms")]
    with served() as running:
        page.open(f"{running.url}#services/chat")
        rows(page, "instances")
        page.run("getSelection().selectAllChildren(document.querySelector('#instances tbody p'))")
        node.instances = [replace(node.instances[0], output="took 2 ms")]
        page.wait("document.getElementById('instances').innerText.includes('took 2 ms')")
        assert "chat.example:80" in page.run("return String(getSelection())")


@pytest.mark.parametrize("status", [502, 503, 504])
def test_the_error_page_of_a_proxy_means_that_the_node_is_unreachable(served, page, status):
    with served() as running:
        page.open(running.url)
        page.wait("document.querySelectorAll('#tree [role=treeitem]').length")
        page.run(f"window.fetch = async () => new Response('<h1>No upstream</h1>', {{status: {status}}})")
        assert "The data below is stale" in page.wait("document.getElementById('trouble').innerText")
        assert page.run("return document.title").startswith("(?) ")
