"""What `mpreg status` draws."""

from rich.console import Console

from mpreg_cli.inspect.status import draw

NODE = {
    "id": "eu", "state": "ready", "hub_tier": "regional", "region": "eu", "uptime_seconds": 3, "incarnation": 1,
    "version": "1", "federation": "shop", "stands_by_for": None,
}  # fmt: skip


def drawn(**pool):
    pools, console = [{"id": "global", "strategies": {}, **pool}], Console(width=100)
    with console.capture() as capture:
        console.print(draw({"node": NODE, "pools": pools, "parent_hub": "us", "children": [], "hub_trouble": []}))
    return " ".join(capture.get().split())


def test_a_catch_up_is_shown_while_it_lasts():
    assert "catching up global: 1,200 of 5,000 keys" in drawn(catch_up={"done": 1200, "total": 5000, "unit": "keys"})
    assert "catching up" not in drawn()
