"""Reads with a quorum until its input ends. It prints a line once it works, and the errors at its end."""

import sys
import threading

from mpreg_client import MpregError
from mpreg_client.sync import Client

is_over, errors = threading.Event(), []
threading.Thread(target=lambda: (sys.stdin.read(), is_over.set())).start()
with Client() as client:
    client.state.put("steady", 0, consistency="linearizable")
    print("working", flush=True)
    while not is_over.wait(0.02):
        try:
            client.state.get("steady", consistency="linearizable")
        except MpregError as error:
            errors.append(error)
print(errors)
