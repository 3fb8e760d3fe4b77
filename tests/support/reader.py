"""Follows a page as a reader does: writes its files, types its commands, and compares what they print.

- A block whose first line is `# NAME` or `// NAME` is a file.
- In a block `console`, `$ ` begins a command. The lines below a command are what it prints in a terminal of 80 columns.
- A command with the comment `# terminal 2` goes on in a terminal of its own. `Press Ctrl-C in terminal 2` ends it.
- `COMMAND &` and `export NAME=$(COMMAND)` work as in a shell.

A command that prints something else is typed again for a while: nodes need a moment to find each other.
"""

import errno
import fcntl
import os
import pty
import re
import shlex
import signal
import socket
import struct
import subprocess
import sys
import termios
import time
from contextlib import suppress
from pathlib import Path

import pytest
from free_ports import WORKER, WORKERS_MAX

ROOT = Path(__file__).resolve().parents[2]
PAGES = (
    "README.md",
    "docs/API.md",
    "docs/backup.md",
    "docs/reference/gateway-routes.md",
    "docs/teams.md",
    "docs/tutorial.md",
)
"""The pages that are followed from top to bottom, by `tests/integration/test_followed_pages.py`."""

MODEL_PAGE = "docs/model-serving.md"
"""This one is too, but needs a model server."""

STEP = re.compile(
    r"^```(?P<language>\w+)\n(?P<body>.*?)^```|Press Ctrl-(?P<key>[C\\])\s+in\s+terminal\s+(?P<terminal>\d)",
    re.DOTALL | re.MULTILINE,
)
VARYING = (
    (r"[^\n]*\r\x1b\[K", ""),  # an erased line, such as the bar of a command that took over a second
    (r"\x1b\[[0-9;?]*[a-zA-Z]", ""),  # colours
    (r"\b\d{4}-\d\d-\d\d \d\d:\d\d:\d\d\b", "DATE"),
    (r"\b\d+(\.\d+)? ?(ms|s|km)\b", "AMOUNT"),
    (r"\b(version|revision) +\w+", r"\1 SOME"),
    (r"\bclient-\w+", "client"),
    (r"\s+", " "),
)
PATIENCE_S = 30

for key in (signal.SIGINT, signal.SIGQUIT):
    if signal.getsignal(key) is signal.SIG_IGN:  # a shell that runs the tests in the background ignores these keys
        signal.signal(key, signal.default_int_handler if key == signal.SIGINT else signal.SIG_DFL)


class Reader:
    """A reader in a folder, with the page's addresses 127.0.0.x moved to others that nobody else uses."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.network = free_network()
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        own = {name: value for name, value in os.environ.items() if not name.startswith("MPREG_")}
        self.env = own | {"PATH": path, "MPREG_API": self.here("http://127.0.0.1:8080"), "NO_COLOR": "1"}
        self.terminals: dict[str, subprocess.Popen[bytes]] = {}

    def follow(self, page: str) -> None:
        """Do all that the page says. Raises `AssertionError` at the first command that does something else."""
        try:
            for step in STEP.finditer(self.here(page)):
                if step["terminal"]:
                    self.press(step["key"], step["terminal"])
                elif step["language"] == "console":
                    self.type(step["body"])
                elif named := re.match(r"(?:#|//) ([\w.-]+\.\w+)\n", step["body"]):
                    (self.folder / named[1]).write_text(step["body"])
        finally:
            self.stop()

    def here(self, text: str) -> str:
        return text.replace("127.0.0.", self.network)

    def type(self, body: str) -> None:
        """Run the commands of a block, one after the other."""
        for part in re.split(r"^\$ ", body.replace("\\\n", " "), flags=re.MULTILINE)[1:]:
            command, _, expected = part.partition("\n")
            if terminal := re.search(r"# terminal (\d)", command):
                self.start(command, terminal[1])
            elif command.endswith(" &"):
                self.start(command.removesuffix(" &"), f"job-{len(self.terminals)}")
            elif exported := re.fullmatch(r"export (\w+)=\$\((.*)\)", command):
                words = shlex.split(exported[2])
                self.env[exported[1]] = subprocess.check_output(words, cwd=self.folder, env=self.env, text=True).strip()
            else:
                self.expect(command, expected)

    def start(self, command: str, terminal: str) -> None:
        """Run a command that goes on, in a terminal of its own. A reader sees that a node runs before they go on."""
        args = shlex.split(self.here(command), comments=True)
        shown = self.folder / f"terminal-{terminal}"
        with shown.open("wb") as screen:
            running = subprocess.Popen(args, cwd=self.folder, env=self.env, stdout=screen, stderr=screen)
        self.terminals[terminal] = running
        ends = time.monotonic() + PATIENCE_S
        while args[:2] == ["mpreg", "run"] and " listens: " not in shown.read_text() and time.monotonic() < ends:
            with suppress(subprocess.TimeoutExpired):
                raise AssertionError(f"{command} ended with {running.wait(0.05)}\n{self.told()}")

    def stop(self) -> None:
        """Press Ctrl-C in every terminal."""
        for running in self.terminals.values():
            running.send_signal(signal.SIGINT)
        for running in self.terminals.values():
            running.wait(PATIENCE_S)
        self.terminals.clear()

    def expect(self, command: str, expected: str) -> None:
        ends = time.monotonic() + PATIENCE_S
        while True:
            code, printed = self.run(command)
            if code == 0 and (not expected.strip() or same(printed, expected)):
                if command.strip() == "mpreg keys generate":
                    self.paste(printed)
                return
            shown = f"$ {command}\nexpected:\n{expected}\ngot {code}:\n{printed}"
            assert time.monotonic() < ends, f"{shown}\n{self.told()}"

    def paste(self, printed: str) -> None:
        """Add it to every configuration that the page has shown so far."""
        for file in self.folder.glob("*.yaml"):
            file.write_text(file.read_text() + printed)

    def run(self, command: str) -> tuple[int, str]:
        """A command's exit code, and what it prints in a terminal of 80 columns."""
        ours, its = pty.openpty()
        fcntl.ioctl(its, termios.TIOCSWINSZ, struct.pack("HHHH", 40, 80, 0, 0))
        with subprocess.Popen(
            shlex.split(self.here(command), comments=True),
            cwd=self.folder,
            env=self.env,
            stdin=its,
            stdout=its,
            stderr=its,
        ) as running:
            os.close(its)
            printed = b"".join(iter(lambda: read(ours), b""))
            os.close(ours)
        return running.returncode, printed.decode()

    def press(self, key: str, terminal: str) -> None:
        running = self.terminals[terminal]
        running.send_signal(signal.SIGINT if key == "C" else signal.SIGQUIT)
        running.wait(PATIENCE_S)

    def told(self) -> str:
        """What the other terminals show."""
        return "\n".join(f"{path.name}:\n{path.read_text()}" for path in sorted(self.folder.glob("terminal-*")))


def read(terminal: int) -> bytes:
    """What comes next; nothing once the program has ended."""
    try:
        return os.read(terminal, 65536)
    except OSError:
        return b""


def same(printed: str, expected: str) -> bool:
    """Whether both say the same, but for times, versions and spaces. `...` stands for anything."""
    for pattern, word in VARYING:
        printed, expected = re.sub(pattern, word, printed), re.sub(pattern, word, expected)
    wanted = ".*".join(map(re.escape, expected.strip().split("...")))
    return re.fullmatch(wanted, printed.strip()) is not None


def free_network() -> str:
    """`127.3.4.`: addresses of this machine on which no node listens, as long as those of the pages.

    Tests that run side by side choose among different ones, because a node takes a moment until it listens.
    """
    first = 11 + WORKER % WORKERS_MAX * 11
    for number in range(first, first + 11):
        network = f"127.{number // 10}.{number % 10}."
        with socket.socket() as tried:
            try:
                tried.bind((f"{network}1", 8082))
            except OSError as error:
                if error.errno != errno.EADDRINUSE:
                    pytest.skip("only Linux has addresses such as 127.1.1.1 without being asked")
            else:
                return network
    raise AssertionError("expected a free network among eleven of 127.1.1.0/24 to 127.9.8.0/24")
