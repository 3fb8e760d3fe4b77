"""The system in `contrib/examples/cafe`, started with the commands of its README, and used through the gateway."""

import json
import os
import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Event

import httpx2
import pytest
from free_ports import free_ports
from span_collector import collecting

from mpreg.sync import Client

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(180)]

EXAMPLES = Path(__file__).parents[2] / "contrib/examples"
SERVICES = {"office": "office", "till 1": "till.bill", "till 2": "till.bill", "api": "api"}
PROGRAMS = ("office", "till 1", "api", "barista", "manager")


class Cafe:
    def __init__(self, until, folder, env, client, http, spans):
        self.until, self.env, self.client, self.http, self.spans = until, env, client, http, spans
        self.log, self.started, self.running, self.orders = folder / "cafe.log", [], {}, 0

    def start(self, program):
        line = re.search(rf"^(mpreg|python) .*cafe\.{program}[^&\n]*", (EXAMPLES / "cafe/README.md").read_text(), re.M)
        words = re.sub("800[01]", str(free_ports(1)[0]), line[0]).split()
        with self.log.open("a") as log:
            process = subprocess.Popen(words, cwd=EXAMPLES, env=self.env, stdout=log, stderr=log)
        self.started.append(process)
        self.running[program] = process
        if program in SERVICES:
            self.wait(lambda: any(f"-{process.pid}-" in it for it in self.instances(SERVICES[program])))

    def instances(self, service):
        return [it.id for each in self.client.services() if each.name == service for it in each.instances]

    def stop(self, process):
        process.terminate()
        assert process.wait(40) == 0, self.log.read_text()[-4000:]

    def wait(self, condition):
        self.until(condition, 60, lambda: self.log.read_text()[-4000:])

    def post(self, tenant, order):
        return self.http.post(f"http://api.service.mpreg/{tenant}/orders", json=order)

    def order(self, tenant="station", customer="ada", count=1):
        self.orders += 1
        response = self.post(tenant, {"id": str(self.orders), "customer": customer, "drinks": ["tea"] * count})
        assert response.status_code == 202, response.text + self.log.read_text()[-4000:]
        return response.json()

    def stages(self, tenant="station"):
        """Follow the latest order."""
        response = self.http.get(f"http://api.service.mpreg/{tenant}/orders/{self.orders}")
        return [json.loads(line)["stage"] for line in response.iter_lines()]

    def report(self):
        return self.http.get("http://office.service.mpreg/report").json()


@pytest.fixture(scope="module")
def cafe(module_tools, tmp_path_factory):
    for needed in ("django", "fastapi", "gunicorn", "opentelemetry.proto"):
        pytest.importorskip(needed)
    tools, folder, (gateway,) = module_tools, tmp_path_factory.mktemp("cafe"), free_ports(1)
    config = tools.guide_config("hub", "global", "eu", network={"listen_host": "127.0.0.1"})
    hub = tools.node(
        folder, config, ports=tools.free_ports(), flags=("--set", f"plugins.options.gateway.port={gateway}")
    )
    tools.until(hub.start().answers, 40, "the hub serves")
    address = f"127.0.0.1:{hub.ports['routing_port']}"
    http = httpx2.Client(proxy=f"http://127.0.0.1:{gateway}", trust_env=False, timeout=40)
    with collecting() as (collector, spans), Client(address) as client, http:
        env = {"PATH": f"{Path(sys.executable).parent}:{os.defpath}", "HOME": str(folder), "MPREG_HUBS": address}
        env |= {"OTEL_EXPORTER_OTLP_ENDPOINT": collector, "OTEL_BSP_SCHEDULE_DELAY": "200"}
        cafe = Cafe(tools.until, folder, env, client, http, spans)
        try:
            for program in PROGRAMS:
                cafe.start(program)
            cafe.wait(lambda: "orders.placed" in str(hub.get("/api/queues")))
            yield cafe
        finally:
            for process in cafe.started:
                process.kill()
                process.wait()


def test_an_order_has_its_tenant_and_one_trace_in_every_program(cafe):
    assert cafe.order("airport", count=2) == {"cents": 1000, "version": "1"}
    assert cafe.stages("airport")[-1] == "ready"
    cafe.wait(lambda: "barista: work orders for airport: ok" in cafe.log.read_text())

    def names_in_a_trace():
        trace = next((span.trace_id for span in cafe.spans if span.name == "process orders"), None)
        return sorted(span.name for span in cafe.spans if span.trace_id == trace and "fastapi" not in span.name)

    wanted = ["POST /{tenant}/orders", "office", "process orders", "publish orders.placed", "till.bill", "till.bill"]
    cafe.until(lambda: names_in_a_trace() == wanted, 20, names_in_a_trace)


def test_an_unknown_drink_is_refused(cafe):
    response = cafe.post("station", {"id": "x", "customer": "ada", "drinks": ["rum"]})
    assert (response.status_code, response.json()) == (422, {"detail": {"not_on_menu": ["rum"]}})


def test_a_canary_gets_some_customers_and_keeps_them(cafe):
    split = {"split": [{"tags": {"version": "2"}, "percent": 20}]}
    cafe.client.state.put("mpreg.policy/till.bill", split, scope="federation")
    cafe.start("till 2")
    first, again = ([cafe.order(customer=f"c{number}")["cents"] for number in range(40)] for _ in range(2))
    assert first == again
    assert 0 < first.count(270) < 16
    cafe.stop(cafe.running["till 2"])
    assert cafe.order(customer=f"c{first.index(270)}")["version"] == "1"


def test_every_program_is_replaced_under_load_and_each_order_is_served_once(cafe):
    done = Event()

    def load():
        while not done.is_set():
            cafe.order()
            assert cafe.stages()[-1] == "ready"

    cafe.wait(cafe.report)
    with ThreadPoolExecutor(1) as threads:
        customer = threads.submit(load)
        try:
            for program in PROGRAMS:
                old, before = cafe.running[program], cafe.orders
                cafe.start(program)
                cafe.stop(old)
                cafe.wait(lambda before=before: cafe.orders > before + 1 or customer.done())
        finally:
            done.set()
    customer.result()
    cafe.wait(lambda: f"-{cafe.running['manager'].pid}-" in cafe.report()["manager"])
    cafe.wait(lambda: cafe.report()["served"] >= cafe.orders)
    assert cafe.client.counter("served").get() == cafe.orders
    assert "Traceback" not in cafe.log.read_text()
