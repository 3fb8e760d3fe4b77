"""The dashboard on a phone, in both themes and with a keyboard. Skipped as the other tests in a browser."""

import pytest
from browser import browser, is_installed
from dashboards import called, seen, served, show

from mpreg_core import Cluster, Decision, FindingView, Instance, MemberChanged, StateEntry

__all__ = ["served"]

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not is_installed(), reason="needs chromium and chromedriver"),
    pytest.mark.xdist_group("browser"),
    pytest.mark.timeout(180),
]

PHONE = {"width": 390, "height": 844, "deviceScaleFactor": 2, "mobile": True}
DESK = {"width": 1280, "height": 900, "deviceScaleFactor": 1, "mobile": False}
STATES = ("alive", "suspect", "failed", "left", "unknown")
LONG = "regional-hub-of-a-very-long-name-in-eu-west-1"

TOO_WIDE = """
return [...document.querySelectorAll("body *")]
  .filter((each) => each.checkVisibility() && each.getBoundingClientRect().right > innerWidth + 1)
  .map((each) => `${each.tagName} ${each.id} ${each.className}`)
"""

PALE = """
const canvas = new OffscreenCanvas(1, 1).getContext("2d", { willReadFrequently: true })
const painted = (colours) => {
  colours.forEach((each) => { canvas.fillStyle = each; canvas.fillRect(0, 0, 1, 1) })
  return [...canvas.getImageData(0, 0, 1, 1).data].slice(0, 3)
}
const light = (rgb) => {
  const [r, g, b] = rgb.map((each) => each / 255).map((c) => c <= .04045 ? c / 12.92 : ((c + .055) / 1.055) ** 2.4)
  return .2126 * r + .7152 * g + .0722 * b
}
const contrast = (element) => {
  const grounds = []
  for (let each = element; each; each = each.parentElement) grounds.unshift(getComputedStyle(each).backgroundColor)
  const [one, other] = [painted(grounds), painted([...grounds, getComputedStyle(element).color])].map(light)
  return (Math.max(one, other) + .05) / (Math.min(one, other) + .05)
}
return [...document.querySelectorAll("body *:not(svg *, script, noscript)")]
  .filter((each) => each.checkVisibility())
  .filter((each) => [...each.childNodes].some((node) => node.nodeType === 3 && node.data.trim()))
  .filter((each) => contrast(each) < 4.5)
  .map((each) => `${each.className || each.tagName} "${each.innerText}" ${contrast(each).toFixed(1)}`)
"""
"""Text whose contrast is below that of WCAG 2.2, 1.4.3."""


@pytest.fixture(scope="module")
def window():
    with browser() as opened:
        yield opened


@pytest.fixture
def page(window, node):
    """A browser, and a node that has something to show in each part of the page."""
    node.decisions = [
        Decision("p", "max_load", {"x": 1}, "a", "pending", {"a": True, "b": False}, 2, 3, 4.0, None, 0.6)
    ]
    node.registered = {"shop": Cluster(id="shop", services=(LONG,), status="unhealthy", hub="a")}
    place = {"kind": "application", "node": "a", "hub": "a", "region": "eu"}
    node.instances = [
        Instance(service=LONG + it, id=LONG, status=it, **place) for it in ("healthy", "degraded", "unhealthy")
    ]
    node.state.entries["pool", LONG] = StateEntry(LONG, LONG, "v1", 1, "last_write_wins", "pool", holder=LONG)
    node.findings = lambda: [
        FindingView(severity, f"{LONG} is silent", LONG, 5.0, "much", f"start {LONG}", "x")
        for severity in ("critical", "warning")
    ]
    called(node, LONG + "healthy", unreachable=[LONG])
    yield window
    window.open("about:blank")
    window.complaints()


def open_page(page, running, size, theme="light"):
    page.emulate("Emulation.setDeviceMetricsOverride", **size)
    page.emulate("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": theme}])
    page.open(running.url)
    page.wait("document.querySelectorAll('#tree [role=treeitem]').length > 1")
    page.wait("document.querySelector('#services tbody a.critical') && document.querySelector('#store tbody tr')")


def open_service(page):
    page.run("document.querySelector('#tiles a').click()")
    page.wait("document.querySelector('#errors tbody tr') && document.querySelector('#charts canvas')")


@pytest.mark.parametrize("many", [7, 1_000])
def test_nobody_scrolls_sideways_on_a_phone(node, served, page, many):
    show(node, *(seen(f"{LONG}-{number}", status=STATES[number % 5]) for number in range(many)))
    with served() as running:
        open_page(page, running, PHONE)
        assert page.run("return [document.documentElement.scrollWidth, innerWidth]") == [390, 390]
        assert page.run(TOO_WIDE) == []
        page.run("document.querySelectorAll('#tree [role=treeitem]')[1].click()")
        assert page.text("#details-title").startswith(LONG)
        assert page.run(TOO_WIDE) == []
        open_service(page)
        assert page.run(TOO_WIDE) == []


@pytest.mark.parametrize("theme", ["light", "dark"])
def test_all_text_stands_out_from_its_ground(node, served, page, theme):
    show(node, *(seen(f"n{number}", status=state) for number, state in enumerate(STATES)))
    with served() as running:
        running.say(MemberChanged("failed", node.views[1].member, "alive", "probe"))
        open_page(page, running, DESK, theme)
        page.wait("document.querySelectorAll('#feed-list li').length")
        assert page.run(PALE) == []
        page.run("document.querySelectorAll('#tree [role=treeitem]')[1].click()")
        assert page.run(PALE) == []
        open_service(page)
        assert page.run(PALE) == []
    page.wait("!document.getElementById('trouble').hidden")
    assert [each for each in page.run(PALE) if "cannot reach" in each] == []


def test_the_tab_key_goes_through_the_page_from_top_to_bottom(node, served, page):
    show(node, seen("b"), seen("c"))
    with served() as running:
        open_page(page, running, DESK)
        order = []
        for _ in range(17):
            page.keys("\ue004")
            order.append(
                page.run("const it = document.activeElement; return it.role ?? (it.id || it.name || it.className)")
            )
        assert order == [
            "skip",
            "to-findings",
            "window",
            "critical",
            "services-search",
            "services-status",
            *[""] * 3,
            "critical",
            "search",
            "treeitem",
            "store-kind",
            "store-prefix",
            "feed-all",
            "feed-list",
            "",
        ]
