"""Stores keys of every policy and jobs at the hubs of any release, and reads them."""

import json

import stored_jobs
from release_hubs import until

VALUES = [0, -1.5, 2**53 + 1, "Zoë 東京 \U0001f600", "", True, [1, [2]], {"a": {"b": None}}]
LINEARIZABLE = "consistency=linearizable"
LISTING = "/api/state?prefix=t/"


def start(hubs, installation):
    """Start global hubs, and wait until each decides."""

    def members(hub):
        return hub.must("GET", "/api/members?status=alive&pool=global")["members"]

    for hub in hubs:
        hub.start(installation)
    for hub in hubs:
        hub.wait()
    until(lambda: all(len(members(hub)) == len(hubs) for hub in hubs), "the hubs have met")
    for hub in hubs:
        hub.wait_for_quorum()


def store(hubs, values=VALUES):
    """Write the keys, and return them once the hubs agree. Those without a scope get the release's default."""

    def put(number, key, value, query="", **more):
        hubs[number % len(hubs)].must("PUT", f"/api/state/t/{key}?{query}", {"value": value, **more})

    for number, value in enumerate(values):
        put(number, f"eventual/{number}", value)
        put(number, f"linearizable/{number}", value, LINEARIZABLE)
    for scope in ("pool", "federation"):
        put(0, f"in-{scope}", scope, f"scope={scope}")
    for number in range(3):
        put(number, "counter", number + 1, policy="counter")
        put(number, "set", {"add": [f"m{number}", "gone"]} if number == 0 else {"add": [f"m{number}"]}, policy="set")
        put(number, "map", {f"f{number}": number}, policy="map")
    put(0, "set", {"remove": ["gone"]}, policy="set")
    put(0, "lease", 1, ttl=86_400)
    put(0, "sequence", [1, 2, 3], policy="sequence")
    put(0, "first", 1, policy="first_write_wins")
    put(0, "vector", 1, policy="vector_clock")
    for key, query in (("removed", ""), ("removed-linearizable", LINEARIZABLE)):
        put(0, key, 1, query)
        hubs[0].must("DELETE", f"/api/state/t/{key}?{query}")
    until(lambda: all(keys_at(hub) == keys_at(hubs[0]) for hub in hubs), "the hubs agree")
    stored = keys_at(hubs[0])
    assert len(stored) == 2 * len(values) + 9
    return stored


def keys_in(listing):
    """Return key -> scope, policy, value and version, from the response to `LISTING`."""
    fields = ("scope", "policy", "value", "version")
    return {entry["key"]: {field: entry[field] for field in fields} for entry in listing["entries"]}


def keys_at(hub):
    return keys_in(hub.must("GET", LISTING))


def run_jobs(installation, hub, action):
    """Run `stored_jobs` with the client of an installation."""
    return json.loads(installation.run(installation.python, stored_jobs.__file__, hub.routing, action))
