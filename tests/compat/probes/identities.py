"""Sends a request, two messages and a job from one hub to another, and prints the identities that arrive."""

import json
import sys
import time
from uuid import uuid4

import msgspec

from mpreg_client import MpregError
from mpreg_client.sync import Client

source, target, token = json.load(sys.stdin)
name = uuid4().hex


def identity(received):
    return msgspec.to_builtins(getattr(received, "identity", "no field"))


def once_routed(call):
    for _ in range(200):
        try:
            return call()
        except MpregError as error:
            if error.code not in ("no_route", "no_receivers"):
                raise
        time.sleep(0.1)
    return call()


with Client(source, token=token) as sender, Client(target, token=token) as receiver:
    with receiver.subscribe(name) as messages:
        receiver.serve(name, identity)
        seen = [once_routed(lambda: sender.request(name, None, timeout=30)).payload]
        once_routed(lambda: sender.publish(name, 1, at_least_once=True))
        seen.append(identity(next(messages)))
        sender.publish(name, 2)
        seen.append(identity(next(messages)))
    sender.queue(name).put(1)
    print(json.dumps([*seen, identity(next(receiver.queue(name).work()))]))
