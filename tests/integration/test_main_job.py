"""The main job between real processes: a request finds the nearest healthy instance, while a hub dies and returns."""

import pytest

from mpreg_client import sync

pytestmark = pytest.mark.integration

PLACES = (("top", "global", "us", None), ("us", "regional", "us", "top"), ("eu", "regional", "eu", "top"))
PLACES += (("us-1", "local", "us", "us"),)


@pytest.fixture
def hubs(tools, tmp_path):
    federation = tools.Federation([tools.Place(*place) for place in PLACES])
    ports = {name: tools.free_ports() for name in federation.places}
    for name, tier, region, parent in PLACES:
        peers = {parent: tools.peer_of(ports[parent])} if parent else {}
        sections = {"network": {"listen_host": "127.0.0.1"}, "federation": {"peers": peers}}
        config = tools.guide_config(name, tier, region, parent, node={"data_dir": str(tmp_path / name)}, **sections)
        federation.nodes[name] = tools.node(tmp_path, config, ports=ports[name])
    federation.start_all()
    return federation


def test_requests_stay_in_their_region_leave_it_while_its_hub_is_dead_and_return(tools, hubs):
    def client_at(name):
        return sync.Client(f"127.0.0.1:{hubs[name].ports['routing_port']}")

    def served_by(caller):
        """It raises if the request fails."""
        return caller.request("where", None, idempotent=True, timeout=30).payload

    with client_at("us-1") as near, client_at("eu") as far, client_at("us") as caller:
        far.serve("where", lambda request: "eu")
        tools.until(lambda: "where" in str(hubs["us"].get("/api/services")), 30, "us knows the far instance")
        assert served_by(caller) == "eu"

        near.serve("where", lambda request: "us")
        tools.until(lambda: served_by(caller) == "us", 30, "the near instance serves")
        assert {served_by(caller) for _ in range(20)} == {"us"}

        hubs["us-1"].kill()
        assert {served_by(caller) for _ in range(20)} == {"eu"}

        hubs["us-1"].start()
        tools.until(lambda: served_by(caller) == "us", 30, "the near instance serves again")
