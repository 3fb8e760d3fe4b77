"""The route `openai`, without a node."""

import json
from random import Random

import httpx2
import pytest

from mpreg_core import (
    NS_PER_S,
    Affinity,
    Destination,
    GatewayContext,
    GatewayFailure,
    GatewayRequest,
    Instance,
    ReadBody,
    model_tag,
    models_in,
)
from mpreg_core.api.models import with_models
from mpreg_route_openai.plugin import SPEC
from mpreg_route_openai.route import WITH_MODEL, OpenAiRoute

CHAT = "/v1/chat/completions"


def instance(name, *models, status="healthy", rtt_ms=0.0):
    place = {"service": "any", "kind": "application", "node": "h", "hub": "h", "region": "us"}
    return Instance(id=name, status=status, rtt_ms=rtt_ms, tags=with_models({}, models), **place)


@pytest.fixture
def route():
    it = OpenAiRoute(GatewayContext())
    it.on_service(0, "llm", [instance("a", "smol", "Org/v1.5"), instance("b", "coder:latest")])
    return it


def post(route, body, path=CHAT, now_s=0, **more):
    data = body if isinstance(body, bytes) else json.dumps(body).encode()
    return route.route(now_s * NS_PER_S, GatewayRequest("POST", path, body=data, **more))


def get(route, path="/v1/models", **more):
    response = route.route(0, GatewayRequest("GET", path, **more))
    return response.status, json.loads(response.body)


def error_of(response):
    error = json.loads(response.body)["error"]
    assert sorted(error) == ["code", "message", "param", "type"]
    assert (error["type"] == "server_error") == (response.status >= 500)
    return response.status, error["code"], dict(response.headers)["X-Should-Retry"]


def hashes(route, **body):
    affinity = post(route, {"model": "smol", **body}).affinity
    assert Affinity.parse(str(affinity)) == affinity
    return set(affinity.prefixes)


def chat(*texts):
    return [{"role": ("user", "assistant")[at % 2], "content": it} for at, it in enumerate(texts)]


@pytest.mark.slow
def test_it_conforms(mpreg_conformance):
    assert {it.verdict for it in mpreg_conformance(SPEC).findings} == {"passed"}


@pytest.mark.parametrize("path", WITH_MODEL)
def test_the_model_in_the_body_chooses_the_instances(route, path):
    assert route.route(0, GatewayRequest("POST", f"{path}?a=b")) == ReadBody()
    found = post(route, {"input": "x", "model": "Org/v1.5", "prompt_cache_key": "k"}, path)
    assert (found.service, found.tags, found.key) == ("llm", {"mpreg.model/Org/v1.5": ""}, "k")


def test_a_model_without_a_tag_is_ollamas_latest(route):
    assert post(route, {"model": "coder"}).tags == model_tag("coder:latest")
    route.on_service(0, "other", [instance("c", "coder")])
    assert post(route, {"model": "coder"}).tags == model_tag("coder")
    route.on_service(0, "other", [])
    assert post(route, {"model": "coder"}).tags == model_tag("coder:latest")


def test_half_an_emoji_is_left_to_the_server(route):
    assert post(route, {"model": "smol", "messages": chat("cut \ud83d " * 20, "\ude00")}).affinity.prefixes


def test_a_long_name_is_listed_whole_and_selected_by_its_hash(route):
    name = "/models/" + "ü" * 200
    route.on_service(0, "big", [server := instance("c", name)])
    assert models_in(server.tags) == [name]
    (tag,) = post(route, {"model": name}).tags.items()
    assert tag in server.tags.items()
    assert len(tag[0]) < 128


def test_a_forbidden_model_looks_like_an_unknown_one(route):
    route.on_service(0, "secret", [instance("c", "hidden")])
    only = {"may_call": lambda service: service == "llm"}
    assert [it["id"] for it in get(route, **only)[1]["data"]] == ["Org/v1.5", "coder:latest", "smol"]
    forbidden, retrieved = post(route, {"model": "hidden"}, **only), get(route, "/v1/models/hidden", **only)
    route.on_service(0, "secret", [instance("c")])
    assert (forbidden, retrieved) == (post(route, {"model": "hidden"}), get(route, "/v1/models/hidden"))
    assert error_of(forbidden) == (404, "model_not_found", "false")
    assert get(route, "/v1/models/Org%2Fv1.5")[1] == get(route, "/v1/models/Org/v1.5")[1] == get(route)[1]["data"][0]


def test_of_several_services_the_nearest_available_one_that_the_caller_may_use_counts(route):
    route.on_service(0, "far", [instance("c", "x", rtt_ms=90)])
    route.on_service(0, "near", [instance("d", "x", rtt_ms=1), instance("f", "x", rtt_ms=200)])
    route.on_service(0, "anywhere", [instance("g", "x", rtt_ms=None)])
    route.on_service(0, "broken", [instance("e", "x", status="unhealthy")])
    assert post(route, {"model": "x"}).service == "near"
    assert post(route, {"model": "x"}, may_call=lambda it: it != "near").service == "far"


def test_a_model_whose_server_restarts_stays_known_for_a_while_but_is_not_listed(route):
    route.on_service(0, "llm", [instance("b", "coder:latest")])
    assert [it["id"] for it in get(route)[1]["data"]] == ["coder:latest"]
    assert post(route, {"model": "smol"}, now_s=299).service == "llm"
    assert post(route, {"model": "smol"}, now_s=300).status == 404


def test_a_model_that_has_returned_stays_and_few_that_are_gone_do(route, monkeypatch):
    route.on_service(0, "llm", [instance("a", "smol"), instance("b", "smol")])
    route.on_service(0, "llm", [instance("a")])
    assert post(route, {"model": "smol"}).service == "llm"
    route.on_service(0, "llm", [instance("b", "smol")])
    assert post(route, {"model": "smol"}, now_s=999).service == "llm"
    monkeypatch.setattr("mpreg_route_openai.models.GONE_MAX", 0)
    route.on_service(0, "llm", [])
    assert post(route, {"model": "smol"}).status == 404


def test_while_hubs_are_missing_an_unknown_model_may_exist():
    assert error_of(post(OpenAiRoute(GatewayContext(lambda: False)), {"model": "x"})) == (503, "unavailable", "true")


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"model=smol",
        b"[]",
        b"{}",
        b'{"model":7}',
        b'{"model":""}',
        b'{"model":"smol"}x',
        b'{"a":' + b"[" * 300_000,
        b'{"model":"%b"}' % (b"a" * 9_000),
        b'{"model":"smol","a":[%b0]}' % (b"0," * 2_000_000),
    ],
    ids=lambda it: repr(it[:20]),
)
def test_a_body_without_a_model_is_refused(route, body):
    assert error_of(post(route, body)) == (400, "invalid_body", "false")


def test_other_paths_are_refused_unless_their_host_names_a_service(route):
    other = GatewayRequest("POST", "/v1/load_lora_adapter", "hub:8090")
    assert route.matches(other)
    assert error_of(route.route(0, other)) == (404, "unknown_url", "false")
    assert not route.matches(GatewayRequest("GET", "/v1/orders", "shop.SERVICE.mpreg"))
    assert not route.matches(GatewayRequest("GET", "/llm/v1/models", "hub"))
    assert post(route, b"", header={"content-encoding": "gzip"}.get).status == 415
    assert post(route, {"model": "smol"}, header={"content-encoding": "Identity"}.get).service == "llm"
    assert route.route(0, GatewayRequest("HEAD", "/v1/models")).status == 200


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (GatewayFailure(503, "overloaded", ""), (503, "overloaded", "true")),
        (GatewayFailure(502, "bad_gateway", ""), (502, "bad_gateway", "true")),
        (GatewayFailure(502, "bad_gateway", "", is_definite=False), (502, "bad_gateway", "false")),
        (GatewayFailure(504, "timeout", "", is_definite=False), (504, "timeout", "false")),
        (GatewayFailure(408, "client_timeout", ""), (408, "client_timeout", "true")),
        (GatewayFailure(407, "unauthenticated", ""), (401, "invalid_api_key", "false")),
        (GatewayFailure(500, "route_failed", ""), (500, "route_failed", "false")),
    ],
)
def test_an_sdk_retries_only_what_no_server_has_begun(route, error, expected):
    assert error_of(route.render_error(error)) == expected


def test_a_short_turn_after_a_long_shared_prompt_finds_its_own_conversation(route):
    shared = "You sell tea. " * 300
    first, other = (
        hashes(route, messages=chat(shared, "", "Green?")),
        hashes(route, messages=chat(shared, "", "Black?")),
    )
    second = hashes(route, messages=chat(shared, "", "Green?", "Yes.", "How much?"))
    assert max(second & first) == max(first) > max(second & other)
    assert max(second & other)[0] > len(shared)


def test_the_form_of_the_json_does_not_change_the_affinity(route):
    text = "Grüße \N{SNOWMAN} " * 40
    forms = [[{"role": "user", "content": text}], [{"content": [{"type": "text", "text": text}], "role": "user"}]]
    bodies = [
        json.dumps({"model": "smol", "messages": it}, **how)
        for it in forms
        for how in ({"indent": 2}, {"ensure_ascii": False})
    ]
    assert len({post(route, it.encode()).affinity for it in bodies}) == 1


def test_the_model_the_tools_and_an_image_count_but_not_the_images_size(route):
    def with_image(data):
        return {"messages": [{"role": "user", "content": [{"image_url": {"url": data}}, {"text": "x" * 99}]}]}

    messages = chat("x" * 999)
    assert hashes(route, messages=messages).isdisjoint(hashes(route, messages=messages, tools=[{"a": 1}]))
    assert hashes(route, messages=messages).isdisjoint(hashes(route, messages=messages, model="Org/v1.5"))
    one, other = hashes(route, **with_image("a" * 10**6)), hashes(route, **with_image("b" * 10**6))
    assert one.isdisjoint(other)
    assert max(one)[0] < 1_000
    for body in ({"prompt": "x" * 99}, {"prompt": [7] * 99}, {"instructions": "x" * 99}):
        assert hashes(route, **body)
    starts = ({"role": "a"}, {"role": "b"}, {"output": "first"}, {"output": "other"})
    assert len({max(hashes(route, input=[it, *messages])) for it in starts}) == 4


@pytest.mark.slow
def test_a_prompt_of_very_many_messages_is_hashed_as_it_is_and_a_long_one_in_part(route):
    messages = b"[%b{}]" % (b"{}," * 30_000)
    assert post(route, b'{"model":"smol","messages":%b}' % messages).affinity.cost == len(b"smol\0" + messages)
    assert post(route, {"model": "smol", "prompt": "x" * 5_000_000}).affinity.cost == 4 * 1024 * 1024


def test_a_form_has_bounds(route):
    def form(name=b"smol", head=b"", before=0):
        model = b'--a b\r\n%bContent-Disposition: form-data; name="model"\r\n\r\n%b\r\n--a b--' % (head, name)
        kind = {"content-type": 'Multipart/Form-Data; boundary="a b"'}
        return post(route, b"--a b\r\nA: b\r\n\r\nc\r\n" * before + model, header=kind.get)

    assert isinstance(form(before=255), Destination)
    assert [form(before=256).status, form(head=b"A: %b\r\n" % (b"b" * 3_000)).status] == [400, 400]
    assert form(b"x" * 99_999).status == 404


@pytest.mark.parametrize("seed", range(20))
def test_it_finds_the_model_in_any_form_that_httpx_writes(route, seed):
    rng = Random(seed)
    decoy = b'\r\nContent-Disposition: form-data; name="model"\r\n\r\nwrong\r\n--'
    parts = [
        ("model", (None, "Org/v1.5")),
        ("file", ('a"; name="model', rng.randbytes(99) + decoy)),
        ("models", (None, "")),
    ]
    request = httpx2.Request("POST", "http://hub/", files=rng.sample(parts, 3))
    body, more = request.read(), {"header": request.headers.get, "path": "/v1/audio/transcriptions"}
    assert post(route, body, **more).tags == model_tag("Org/v1.5")
    assert post(route, body[: body.index(b"Org/") + rng.randrange(9)], **more).status == 400
