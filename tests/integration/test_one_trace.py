"""A request over three processes is one trace, which begins in the program that asks."""

import signal

import httpx2
import pytest

pytest.importorskip("opentelemetry.exporter.otlp.proto.http", reason="needs mpreg-node[otel]")
from span_collector import attribute, collecting

pytestmark = [pytest.mark.integration, pytest.mark.slow]

PROGRAM = 0xABC, 0xDEF  # the ids of the trace and of the span of the program that asks
CLIENT, SERVER, INTERNAL = 3, 2, 1  # the protocol's numbers of the kinds of spans


def test_a_request_over_three_processes_is_one_trace(tools, tmp_path):
    with collecting() as (endpoint, spans):
        tracing = {"tracing": {"enabled": True, "endpoint": endpoint}}
        places = [
            tools.Place("g", "global", "us"),
            tools.Place("r", "regional", "us", "g"),
            tools.Place("l", "local", "us", "r"),
        ]
        ports = {place.id: tools.free_ports() for place in places}
        federation = tools.Federation(places)
        for node, tier, region, parent in places:
            peers = {"peers": {parent: tools.peer_of(ports[parent])} if parent else {}}
            config = tools.guide_config(
                node, tier, region, parent, network={"listen_host": "127.0.0.1"}, federation=peers, monitoring=tracing
            )
            federation.nodes[node] = tools.node(tmp_path, config, ports=ports[node])
        federation.start_all()
        answer = httpx2.post(
            federation["g"].address("listen_port") + "/api/requests",
            json={"service": "mpreg.echo", "target": "l"},
            headers={"traceparent": f"00-{PROGRAM[0]:032x}-{PROGRAM[1]:016x}-01"},
            trust_env=False,
        )
        assert answer.json()["path"] == ["g", "r", "l"]
        for node in federation.nodes.values():  # they send their last spans
            node.signal(signal.SIGTERM)
        for node in federation.nodes.values():
            assert node.ended(20) == 0
    trace = [span for span in spans if int.from_bytes(span.trace_id) == PROGRAM[0]]
    asking, passing, serving = (
        next(span for span in trace if span.kind == kind) for kind in (CLIENT, INTERNAL, SERVER)
    )
    assert len(trace) == 3
    assert [attribute(span, "mpreg.node") for span in (asking, passing, serving)] == ["g", "r", "l"]
    assert int.from_bytes(asking.parent_span_id) == PROGRAM[1]
    assert passing.parent_span_id == serving.parent_span_id == asking.span_id
