"""Serves one version of an interface. For each name on its input, it calls that, and prints what came."""

import json
import sys

from mpreg_client import InvalidInputError
from mpreg_client.sync import Client


class First:
    def count(self) -> int:
        return 10

    def name(self, text: str) -> str:
        return text

    def save(self, document: dict) -> dict:
        return document


class Second:
    def count(self, limit: int = 10) -> int:
        return limit

    def name(self, text: str, upper: bool = False) -> str:
        return text

    def save(self, document: dict, *, sync: bool = False) -> dict:
        return document


hub, name, version = sys.argv[1:]
interface = {"first": First, "second": Second}[version]
with Client(hub) as client:
    client.serve_all(interface, interface(), name=name)
    for other in sys.stdin:
        stub = client.stub(interface, name=other.strip(), wait_for_ready=True, timeout=60)
        try:
            print(json.dumps([stub.count(), stub.name("ada"), stub.save({"a": 1})]), flush=True)
        except InvalidInputError as error:
            print(error, flush=True)
