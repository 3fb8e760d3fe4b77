"""Answers in a form that can be compared. Whatever hides a difference names its row of the manual, with `allow`."""

import re
from functools import cache
from pathlib import Path

import dns.rcode
from dns import rdatatype

from differential.agents import UPPER_HOST, UPPER_HUBS, ConsulAgent
from differential.checked import POLLED

MANUAL = Path(__file__).parents[3] / "docs" / "reference" / "discovery.md"

ORDERLESS = ("catalog/services", "agent/members", "agent/health/")
"""Consul builds the lists of these answers from Go's maps."""


@cache
def allow(subject):
    """Fail unless a row of "Differences from Consul" has `subject` in its first cell."""
    section = MANUAL.read_text().partition("\n## Differences from Consul\n")[2].partition("\n## ")[0]
    rows = [cell.replace("`", "") for cell in re.findall(r"^\| ([^|]+) \|", section, re.MULTILINE)]
    assert any(subject in row for row in rows), f"{MANUAL.name} allows no difference in {subject!r}: {rows}"


def answer(agent, read):
    """Return the answer to a path of the API, or to `TYPE NAME` from DNS."""
    kind, _, name = read.partition(" ")
    if name:
        return _records(agent.resolve(f"{name}.consul", kind))
    status, body, _ = agent.call("GET", read)
    if isinstance(body, str):
        return {"status": status}
    if isinstance(body, list):
        body = [it for it in body if it.get("Node", it.get("Name")) not in UPPER_HUBS]
    if isinstance(agent, ConsulAgent):
        _refresh_tags(body, cache(lambda node: (agent.get(f"catalog/node/{node}") or {}).get("Services", {})))
    if re.search(r"[?&]passing", read):  # Consul fills the place of each entry that it drops with its last one
        body.sort(key=lambda it: (it["Node"]["Node"], it["Service"]["ID"]))
    if read == "agent/members":  # the rest describes Serf's protocol
        body = [{key: it[key] for key in ("Name", "Addr", "Status")} for it in body]
    return {"status": status, "body": _document(body, read.startswith(ORDERLESS))}


def _refresh_tags(value, services_of):
    """Give each check the present tags of its service."""
    if isinstance(value, dict) and "CheckID" in value:
        service = value["ServiceID"] and services_of(value["Node"]).get(value["ServiceID"])
        if service and (service["Tags"] or []) != (value["ServiceTags"] or []):
            allow("ServiceTags")
            value["ServiceTags"] = service["Tags"]
    elif isinstance(value, dict | list):
        for it in value.values() if isinstance(value, dict) else value:
            _refresh_tags(it, services_of)


def _document(value, is_orderless):
    if isinstance(value, list):
        items = [_document(it, is_orderless) for it in value]
        return sorted(items, key=_identity) if is_orderless else items
    if not isinstance(value, dict):
        return value
    fields = {key: _document(it, is_orderless) for key, it in value.items()}
    for key in fields.keys() & {"CreateIndex", "ModifyIndex", "ContentHash"}:
        allow("X-Consul-Index")
        del fields[key]
    if fields.get("Type") == "" and fields["Definition"]:
        del fields["Type"]  # this version of Consul lacks it in agent/health
    if fields.get("Type") in ("http", "tcp") or fields.get("Notes") in POLLED:
        allow("Output")
        fields["Output"] = bool(fields["Output"])
    fields.pop("consul-network-segment", None)  # empty, except in Consul Enterprise
    return fields


def _identity(item):
    return item if isinstance(item, str) else item.get("CheckID") or item.get("Name") or item["Service"]["ID"]


def _records(response):
    """An SRV target counts by its addresses, and NODATA as NXDOMAIN."""
    allow("DNS")
    if response.rcode() not in (dns.rcode.NOERROR, dns.rcode.NXDOMAIN):
        return dns.rcode.to_text(response.rcode())
    glue = {it.name: it[0].address for it in response.additional if it.rdtype in (rdatatype.A, rdatatype.AAAA)}
    found = {
        f"{it.priority} {it.weight} {it.port} {glue.get(it.target, it.target)}"
        if it.rdtype == rdatatype.SRV
        else str(it)
        for (it,) in response.answer
    }
    return ", ".join(sorted(found - {UPPER_HOST}))


def differences(theirs, ours, where):
    """Yield a line for each difference.

    Structs are compared as a Go client decodes them: a field that is missing or null is empty, and a field that this
    version of Consul lacks is not read. Maps, whose keys are in lower case here, must have the same keys.
    """
    if isinstance(theirs, dict) and isinstance(ours, dict):
        for key in sorted(theirs.keys() | ours.keys()):
            if not key[:1].isupper() and (key in theirs) != (key in ours):
                yield f"{where}: only {'Consul' if key in theirs else 'mpreg'} has {key}: {(theirs | ours)[key]!r:.300}"
            elif key in theirs:
                yield from differences(theirs[key], ours.get(key), f"{where} .{key}")
    elif isinstance(theirs, list) and isinstance(ours, list) and len(theirs) == len(ours):
        for at, pair in enumerate(zip(theirs, ours, strict=True)):
            yield from differences(*pair, f"{where} [{_label(pair[0], at)}]")
    elif theirs != ours and not (None in (theirs, ours) and _is_empty(theirs) and _is_empty(ours)):
        theirs, ours = ([_label(it, it) for it in each] if isinstance(each, list) else each for each in (theirs, ours))
        yield f"{where}: Consul {theirs!r:.300}, mpreg {ours!r:.300}"


def _label(item, default):
    if not isinstance(item, dict):
        return default
    return item.get("CheckID") or item.get("ServiceID") or item.get("Service", {}).get("ID") or default


def _is_empty(value):
    return all(map(_is_empty, value.values())) if isinstance(value, dict) else not value or value == "0s"
