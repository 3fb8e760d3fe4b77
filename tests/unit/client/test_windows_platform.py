"""The client without what Windows lacks. This takes functions away; it does not run Windows."""

import sys

import anyio
import pytest
from real_nodes import port_of

pytestmark = [pytest.mark.anyio, pytest.mark.slow]

PROGRAM = """
import asyncio, os, signal, socket, ssl, sys, threading, time, uuid
import anyio, trio

def missing(*arguments):
    raise NotImplementedError

kind, hub, stop = sys.argv[1:]
asyncio.new_event_loop().close()  # asyncio chooses its kind of loop at the first use
for name in ("add_signal_handler", "add_reader", "add_writer", "remove_reader", "remove_writer"):
    setattr(asyncio.SelectorEventLoop, name, missing)
for module, names in {
    os: "fork register_at_fork getuid uname",
    signal: "pthread_sigmask SIGHUP SIGKILL",
    socket: "TCP_USER_TIMEOUT TCP_INFO MSG_DONTWAIT SO_REUSEPORT",
}.items():
    for name in names.split():
        vars(module).pop(name, None)
sys.modules.update(dict.fromkeys(["fcntl", "termios", "resource", "pwd", "grp", "uvloop"]))
sys.platform, signal.SIGBREAK = "win32", signal.SIGUSR1

from mpreg_client import Client, sync, until_stopped

def send_signal():
    while signal.getsignal(signal.SIGBREAK) is signal.SIG_DFL or signal.getsignal(signal.SIGTERM) is signal.SIG_DFL:
        time.sleep(0.01)
    signal.raise_signal(getattr(signal, stop))

async def items(request):
    yield 1

async def main():
    async with Client(hub, connect_timeout=30) as client:
        await client.serve("items", items, timeout=30)
        assert [item async for item in client.stream("items", 0)] == [1]
        await until_stopped()

threading.Thread(target=send_signal, daemon=True).start()
if kind == "sync":
    with sync.Client(hub, connect_timeout=30) as client:
        client.publish("a", 1, timeout=30)
        sync.until_stopped()
else:
    anyio.run(main, backend=kind)
assert signal.getsignal(signal.SIGBREAK) is signal.SIG_DFL
"""


@pytest.mark.parametrize(
    ("kind", "stop"), [("asyncio", "SIGINT"), ("asyncio", "SIGBREAK"), ("trio", "SIGBREAK"), ("sync", "SIGBREAK")]
)
async def test_a_program_runs_until_it_is_stopped(node, kind, stop):
    async with (hub := node("hub", "global", "us")):
        with anyio.fail_after(40):
            ended = await anyio.run_process([sys.executable, "-c", PROGRAM, kind, port_of(hub), stop], check=False)
    assert ended.returncode == 0, ended.stderr.decode()
