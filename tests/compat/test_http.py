"""Every route, field and metric of a release's hub is still there."""

import re

import pytest
from release_hubs import Hub

pytestmark = [pytest.mark.compat, pytest.mark.timeout(300)]


@pytest.fixture(scope="module")
def old_hub(release, tmp_path_factory):
    with Hub(tmp_path_factory.mktemp("old-hub"), "hub") as hub:
        hub.start(release)
        hub.wait()
        hub.wait_for_quorum()
        yield hub


def fields_of(schema, document, prefix="", seen=()):
    """Path of each field -> whether it is required, and its default."""
    if "$ref" in schema:
        name = schema["$ref"].rpartition("/")[2]
        inner = document["components"]["schemas"][name]
        return {} if name in seen else fields_of(inner, document, prefix, (*seen, name))
    found = {}
    parts = (*schema.get("anyOf", ()), *schema.get("oneOf", ()), *map(schema.get, ("items", "additionalProperties")))
    for part in parts:
        if isinstance(part, dict):
            found |= fields_of(part, document, prefix, seen)
    for name, field in schema.get("properties", {}).items():
        found[prefix + name] = name in schema.get("required", ()), field.get("default")
        found |= fields_of(field, document, f"{prefix}{name}.", seen)
    return found


def routes_of(document):
    """`METHOD path` -> the fields of its request, and those of its successful responses."""

    def body_of(message):
        schemas = [media.get("schema", {}) for media in message.get("content", {}).values()]
        return fields_of({"anyOf": schemas}, document)

    routes = {}
    for path, operations in document["paths"].items():
        for method, operation in operations.items():
            request = body_of(operation.get("requestBody", {}))
            for each in operation.get("parameters", ()):
                request[f"?{each['name']}"] = each.get("required", False), each.get("schema", {}).get("default")
            successes = [response for code, response in operation["responses"].items() if code.startswith("2")]
            routes[f"{method.upper()} {path}"] = request, {field for each in successes for field in body_of(each)}
    return routes


def route_breaks(old, new, announced):
    for route, (old_request, old_response) in old.items():
        if route not in new:
            yield f"{route}: is gone"
            continue
        request, response = new[route]
        for field, (_, default) in old_request.items():
            if field not in request:
                yield f"{route}: no longer takes {field}"
            elif default not in (None, request[field][1]) and field.rpartition(".")[2] not in announced:
                yield f"{route}: default of {field} was {default}, is {request[field][1]}"
        for field, (is_required, _) in request.items():
            if is_required and "." not in field and not old_request.get(field, (False,))[0]:
                yield f"{route}: needs {field}"
        yield from (f"{route}: no longer returns {field}" for field in sorted(old_response - response - announced))


def test_routes_and_fields_hold(old_hub, new_hub, announced):
    old, new = (routes_of(hub.must("GET", "/openapi.json")) for hub in (old_hub, new_hub))
    assert "version" in old["GET /api/state/{key}"][1]
    found = list(route_breaks(old, new, announced))
    assert not found, "\n".join(found)


def metrics_of(page):
    """mpreg's metrics with their types, and the label names of each series."""
    found = set(re.findall(r"^# TYPE (mpreg\S+ \S+)", page, re.M))
    labels = {}
    for name, pairs in re.findall(r"^(mpreg\w+)\{(.*)\} ", page, re.M):
        labels.setdefault(name, set()).update(re.findall(r'(\w+)="', pairs))
    return found, labels


def test_metrics_and_their_labels_hold(old_hub, new_hub):
    (old, old_labels), (new, labels) = metrics_of(old_hub.scrape()), metrics_of(new_hub.scrape())
    assert len(old) > 20
    assert old - new == set()
    lost = {name: names - labels[name] for name, names in old_labels.items() if name in labels}
    assert {name: names for name, names in lost.items() if names} == {}
