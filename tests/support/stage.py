"""Where the blocks of a deployment guide run: three tiers on loopback, below a root of their own.

What a test machine cannot have has a stand-in:

- Hosts: each name of the guide is an address of this machine. `curl` finds it by its own configuration file, nodes by
  `federation.peers`.
- Paths: `/etc`, `/var`, `/opt`, `/tmp`, `/usr/local` and `/path/to` lie below the root.
- `systemctl` runs what a unit says, again if it fails. To stop a node, it sends SIGTERM and waits. `journalctl` shows
  the node's log. `ssh` stays on this machine.
- `git` makes a folder, and so does `python3 -m venv`. `telnet` connects. `sleep` takes 0.2 s. `make`, `scp`, `poetry`,
  `pip`, `useradd`, `ufw`, `iftop` and downloads do nothing.
"""

import json
import os
import re
import signal
import socket
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from random import randrange
from typing import Any, NamedTuple

import pytest
import yaml

GLOBAL, REGIONAL = "global-hub-001", "regional-hub-us-east"
LOCAL = ("local-hub-001", "local-hub-002", "local-hub-003")
HOSTS = (GLOBAL, REGIONAL, *LOCAL)
SECRET = "0123456789abcdef0123456789abcdef"
KEY = "a" * 43 + "="

PATHS = re.compile(
    r"(?<![\w./])/(?=(?:etc/mpreg|etc/systemd|var/log/mpreg|var/lib/mpreg|opt/mpreg|tmp|usr/local|path/to)\b)"
)
BLOCK = re.compile(r"^#{2,4} ([^\n]+)|^```(\w+)\n(.*?)^```(?:\n+```json\n(.*?)^```)?", re.DOTALL | re.MULTILINE)
BLOCK_S = 40

FOLDERS = (
    "bin", "config", "etc/mpreg", "etc/systemd/system", "path/to/config", "tmp", "usr/local/bin", "var/log/mpreg",
)  # fmt: skip

STAND_INS = {
    "curl": 'case "$*" in *https://*) exit 0;; esac\nexec /usr/bin/curl --silent --show-error "$@"',
    "sleep": "exec /bin/sleep 0.2",
    "git": 'mkdir -p "$(basename "$2" .git)"',
    "telnet": 'exec timeout 5 bash -c "</dev/tcp/$(grep "^$1 " "$HOME/hosts" | cut -d" " -f2)/$2"',
    "ssh": 'shift\nexec bash -c "$*"',
    "journalctl": 'exec cat "$HOME/var/log/mpreg/${2#mpreg-}.log"',
    **dict.fromkeys(("make", "scp", "poetry", "pip", "useradd", "ufw", "iftop"), "exit 0"),
    "systemctl": """node=${!#}
node=${node#mpreg-}
unit=$HOME/etc/systemd/system/mpreg-$node.service
value() { sed -n "s/^$1=//p" "$unit"; }
if [ "$1" != start ]; then
    running="^[^ ]*python.* $HOME/etc/mpreg/.*$node"
    pkill -TERM -f "$running"
    while pgrep -f "$running" > /dev/null; do /bin/sleep 0.05; done
fi
if [ "$1" != stop ]; then
    export MPREG_NETWORK__LISTEN_HOST="$(grep "^$node " "$HOME/hosts" | cut -d' ' -f2)"
    if [ "$(value EnvironmentFile)" ]; then
        unset GOSSIP_KEY JWT_SECRET_KEY
        set -a
        . "$(value EnvironmentFile)"
    fi
    exec >> "$HOME/var/log/mpreg/$node.log" 2>&1
    until $(value ExecStart); do /bin/sleep 0.2; done &
fi""",
}


class Block(NamedTuple):
    """A block of code, and the heading above it. `answer` is a block `json` that follows: what `curl` prints."""

    heading: str
    language: str
    text: str
    answer: str = ""


def blocks_of(page: str) -> Iterator[Block]:
    """The blocks of a page, in their order."""
    heading, found = (
        "",
        re.compile(r"^#{2,4} ([^\n]+)|^```(\w+)\n(.*?)^```(?:\n+```json\n(.*?)^```)?", re.DOTALL | re.M),
    )
    for match in found.finditer(page):
        if match[1]:
            heading = match[1]
        else:
            yield Block(heading, match[2], match[3], match[4] or "")


class Stage:
    """The machines of the guide. `close` ends whatever still runs."""

    def __init__(self, root: Path) -> None:
        self.root = root
        network = f"127.{randrange(100, 250)}.{randrange(1, 250)}."  # tests of other people run here, too
        with socket.socket() as tried:
            try:
                tried.bind((f"{network}1", 0))
            except OSError:
                pytest.skip("only Linux has addresses such as 127.1.1.1 without being asked")
        self.hosts = {name: f"{network}{number}" for number, name in enumerate(HOSTS, start=1)}
        self.spare = f"{network}9"  # for a node in the process of the tests
        for folder in FOLDERS:
            (root / folder).mkdir(parents=True)
        for name, script in STAND_INS.items():
            self._program(name, script)
        venv = 'if [ "$2" = venv ]; then mkdir -p "$3/bin"; cp "$HOME/bin/pip" "$HOME/bin/mpreg" "$3/bin"; exit; fi'
        for name in ("python", "python3"):
            self._program(name, f'{venv}\nexec {sys.executable} "$@"')
        self._program("mpreg", f'exec {sys.executable} -m mpreg_cli "$@"')
        (root / "hosts").write_text("".join(f"{name} {address}\n" for name, address in self.hosts.items()))
        connect = [f"{name}::{address}:" for name, address in {"localhost": self.hosts[GLOBAL], **self.hosts}.items()]
        lines = ["fail", *(f'connect-to = "{each}"' for each in connect)]
        (root / ".curlrc").write_text("\n".join(lines) + "\n")
        own = {name: value for name, value in os.environ.items() if not name.startswith("MPREG_")}
        path = f"{root / 'bin'}:{os.environ['PATH']}"
        self.env = own | {"HOME": str(root), "PATH": path, "GOSSIP_KEY": KEY, "JWT_SECRET_KEY": SECRET}
        self._running: list[subprocess.Popen[bytes]] = []
        self._starting: list[str] = []

    def _program(self, name: str, script: str) -> None:
        file = self.root / "bin" / name
        file.write_text(f"#!/bin/bash\n{script}\n")
        file.chmod(0o755)

    def here(self, text: str) -> str:
        """The text with its paths below the root, and its hosts where a port follows them."""
        text = re.sub(rf"({'|'.join(HOSTS)})(?=:\d)", lambda host: self.hosts[host[1]], text)
        text = text.replace("--api http://localhost", f"--api http://{self.hosts[GLOBAL]}")
        return PATHS.sub(f"{self.root}/", text)

    def write(self, file: str, text: str, **sections: dict[str, Any]) -> Path:
        """Write a configuration, and where the hosts are. `sections` are laid over it."""
        config = yaml.safe_load(self.here(text))
        peers = {name: host for name, host in self.hosts.items() if name not in LOCAL[1:]}  # no node's parent
        sections["federation"] = {"peers": peers, **sections.get("federation", {})}
        for name, keys in sections.items():
            config[name] = {**config.get(name, {}), **keys}
        path = self.root / file
        path.write_text(yaml.safe_dump(config))
        return path

    def unit(self, node: str, text: str) -> None:
        """Write the unit of a node."""
        (self.root / f"etc/systemd/system/mpreg-{node}.service").write_text(self.here(text))

    def run(self, text: str, **env: str) -> str:
        """Run a block to its end; gives what it prints. Raises `AssertionError` if it fails.

        The nodes that were started before are healthy then.
        """
        while self._starting:
            self.until_healthy(self._starting.pop())
        log = self.root / "printed"
        with log.open("wb") as out:
            started = self._start(text, out, env)
            try:
                code = started.wait(BLOCK_S)
            except subprocess.TimeoutExpired:
                code = None
        printed = log.read_text(errors="replace")
        assert code == 0, f"ended with {code}:\n{text}\n{printed}\n{self.logs()}"
        return printed

    def start(self, text: str, node: str) -> None:
        """Run a block that starts a node and goes on. The next `run` waits for the node."""
        with (self.root / "var/log/mpreg" / f"{node}.log").open("ab") as log:
            self._start(text, log, {"MPREG_NETWORK__LISTEN_HOST": self.hosts[node]})
        self._starting.append(node)

    def _start(self, text: str, out: Any, env: dict[str, str]) -> subprocess.Popen[bytes]:
        started = subprocess.Popen(
            ["bash", "-e", "-o", "pipefail", "-c", self.here(text)],
            cwd=self.root, env=self.env | env, stdin=subprocess.DEVNULL, stdout=out, stderr=out, start_new_session=True,
        )  # fmt: skip
        self._running.append(started)
        return started

    def until_healthy(self, node: str) -> None:
        """Wait until a node has found its place."""
        ends = time.monotonic() + BLOCK_S
        ask = ["/usr/bin/curl", "--silent", "--output", "/dev/null", f"http://{node}:8080/readyz"]
        while subprocess.run(ask, env=self.env, check=False).returncode:
            assert time.monotonic() < ends, f"{node} is not ready:\n{self.logs()}"
            time.sleep(0.1)

    def logs(self) -> str:
        """The end of each node's log."""
        files = sorted((self.root / "var/log/mpreg").glob("*.log"))
        return "\n".join(f"{file.name}:\n{file.read_text(errors='replace')[-1500:]}" for file in files)

    def close(self) -> None:
        for started in self._running:
            try:
                os.killpg(started.pid, signal.SIGKILL)
            except ProcessLookupError:
                continue
        for started in self._running:
            started.wait()


def answers_in(printed: str) -> list[Any]:
    """The JSON documents in what a block prints, one after the other."""
    found, decoder, at = [], json.JSONDecoder(), 0
    while (begin := min((place for sign in "{[" if (place := printed.find(sign, at)) >= 0), default=-1)) >= 0:
        try:
            document, at = decoder.raw_decode(printed, begin)
            found.append(document)
        except ValueError:
            at = begin + 1
    return found


def fits(shown: Any, got: Any) -> bool:
    """Whether an answer has the shape that a page shows: its keys, and values of the same kind."""
    if isinstance(shown, dict):
        return isinstance(got, dict) and all(key in got and fits(value, got[key]) for key, value in shown.items())
    if isinstance(shown, list):
        return isinstance(got, list) and all(fits(shown[0], each) for each in got if shown)
    if shown is None or isinstance(shown, int | float):
        return got is None or isinstance(got, int | float | str)
    return isinstance(got, type(shown))


@asynccontextmanager
async def program(stage: Stage, **names: object) -> AsyncIterator[Callable[[str], dict[str, Any]]]:
    """A program whose node is open. It runs blocks of Python, which find the `node` and other names."""
    from mpreg.production import ProductionConfig, ProductionNode

    own = ProductionConfig(node_id="high-perf-node", hub_tier="global", settings={"network.listen_host": stage.spare})
    before = {number: signal.getsignal(number) for number in (signal.SIGTERM, signal.SIGINT)}
    async with ProductionNode(own) as node:
        parts = ("gossip_protocol", "membership_protocol", "consensus_manager")
        known = {"node": node, "__name__": "example", **{part: getattr(node, part) for part in parts}, **names}

        def play(text: str) -> dict[str, Any]:
            space = dict(known)
            exec(compile(text, "block", "exec"), space)
            return space

        try:
            yield play
        finally:
            for number, handler in before.items():
                signal.signal(number, handler)
