"""Serves `echo` and subscribes to `news`, until its input ends."""

import sys

from mpreg_client.sync import Client

with Client(sys.argv[1], name="old-server") as client, client.subscribe("news") as messages:
    client.serve("echo", lambda request: request.payload)
    print(client.request("stamped", None).payload, flush=True)
    print(next(messages).payload, flush=True)
    sys.stdin.read()
