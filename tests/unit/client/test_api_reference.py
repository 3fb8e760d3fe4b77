"""The Python API reference is complete, and its examples run against an embedded node."""

import ast
import inspect
import warnings
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from runpy import run_path
from types import SimpleNamespace
from typing import Protocol

import anyio
import pytest
from msgspec import Struct

import mpreg_client
from mpreg_client import Client, sync
from mpreg_core import Check, MpregError, NodeApi, StateChanged
from mpreg_node import Node, load_config

api = SimpleNamespace(**run_path(str(Path(__file__).resolve().parents[3] / "contrib/tools/python_api.py")))
ENTRIES = {entry.name: entry for entries in api.sections().values() for entry in entries}

NOT_RUN = {"until_stopped", "sync.until_stopped"}
"""They wait for a signal."""

HUB = """
node: {id: example, region: here, hub_tier: global}
network: {listen_host: 127.0.0.1, gossip_port: 0, membership_port: 0, consensus_port: 0, routing_port: 0}
"""


@pytest.mark.slow
def test_every_public_name_and_method_is_on_the_page():
    public = {name: getattr(mpreg_client, name) for name in mpreg_client._HOME}
    kinds = {name: each for name, each in public.items() if inspect.isclass(each) and each.__module__ != "typing"}
    wanted = {name for name, each in public.items() if inspect.isfunction(each)} | kinds.keys()
    for name, kind in kinds.items():
        if not issubclass(kind, Struct | MpregError):
            wanted |= {f"{name.replace('Federation', 'Client')}.{member}" for member in api.members(kind)}
    assert {"Client.lock", "Job.ack", "tls_context", "NoQuorumError"} <= wanted
    assert wanted - ENTRIES.keys() - api.errors().keys() == set()
    owners = ("NodeApi", "OperationsApi", "Client")
    assert [each for each in api.members(NodeApi) if not any(f"{it}.{each}" in ENTRIES for it in owners)] == []


def faults(entry):
    doc, function = entry.doc, entry.function
    if not doc.prose:
        yield "no description"
    is_record = inspect.isclass(entry.target) and issubclass(entry.target, Struct)
    if not (doc.example or is_record or isinstance(entry.target, property)):
        yield "no example"
    if function is None or isinstance(entry.target, property):
        return
    signature = inspect.signature(function)
    fields = ENTRIES[entry.twin].doc.fields if entry.twin else doc.fields
    names = [name for name in signature.parameters if name not in ("self", "unknown")]
    if list(fields.get("param", ())) != names:
        yield f"expected the parameters {names}, got {list(fields.get('param', ()))}"
    if (signature.return_annotation is not None) != ("returns" in fields):
        yield "`:returns:` does not match the signature"


def test_every_entry_has_its_parameters_its_result_and_an_example():
    assert [f"{name}: {fault}" for name, entry in ENTRIES.items() for fault in faults(entry)] == []


@pytest.mark.slow
def test_every_documented_error_is_an_error_of_mpreg():
    assert all(issubclass(error, MpregError) for error in api.errors().values())


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.mark.slow
@pytest.mark.anyio
@pytest.mark.timeout(120)
@pytest.mark.parametrize("is_blocking", [False, True], ids=["async", "blocking"])
async def test_the_examples_run(node, files, tmp_path, monkeypatch, own_hooks, is_blocking):
    monkeypatch.chdir(tmp_path)
    Path("hub.yaml").write_text(HUB)
    Path("ca.pem").write_bytes(Path(files.ca).read_bytes())
    names = {name: getattr(mpreg_client, name) for name in mpreg_client._HOME}
    names |= {
        each.__name__: each
        for each in (AsyncIterator, Iterator, contextmanager, Check, Node, StateChanged, ThreadPoolExecutor)
    }
    names |= {"anyio": anyio, "load_config": load_config, "sync": sync, "warnings": warnings}
    names |= {"dataclass": dataclass, "Protocol": Protocol, "__name__": "builtins"}

    async def total(request):
        return sum(request.payload["items"])

    def run_blocking(code):
        with sync.Client(address) as client:
            exec(code, names | {"client": client})

    async def run(code):
        async with Client(address) as client:
            pending = eval(code, names | {"client": client, "node": hub})  # noqa: S307
            if pending is not None:  # the example has an `await`
                await pending

    async with node("hub", "global", "us") as hub:
        address = hub.status().node.routing
        await hub.serve("billing.total", total)
        for name, entry in ENTRIES.items():
            source = entry.doc.example.replace("hub-1:8084", address).replace("hub-2:8084", address)
            code = compile(source, name, "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
            if source and name not in NOT_RUN and name.startswith("sync.") == is_blocking:
                await (anyio.to_thread.run_sync(run_blocking, code) if is_blocking else run(code))
                await hub.resume()  # some examples drain it
