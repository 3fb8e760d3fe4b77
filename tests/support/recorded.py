"""Simulated worlds whose nodes are all recorded."""

import json
import os
import subprocess
import sys

from mpreg_recorder.input_log import HANDLES, InputLog
from mpreg_recorder.proxy import NodeProxy
from mpreg_recorder.replay import Replay
from mpreg_recorder.serialization import freeze
from mpreg_testkit import World

RECORDS_ALL = bool(os.environ.get("MPREG_DEEP"))
"""If True, all that the tests of simulated federations and of processes play is recorded, and must replay exactly."""

SNAP_AT = 12
"""After so many segments, a node that is always recorded has a second snapshot: one in the middle of its work."""


class Recorded:
    """One process run of a node: its state before the start, and all its inputs."""

    def __init__(self, core, snap_at=None):
        self.core, self.id = core, core.state.id
        self.segments = []
        self.log = InputLog(self.keep, self.on_error)
        self.snapshots = []  # after how many segments, and the node as it was then
        self._snap_at = snap_at
        self.snap()

    def on_error(self, error):
        raise error

    def keep(self, segment):
        self.segments.append(segment)
        if len(self.segments) == self._snap_at:
            self._freeze()

    def snap(self):
        self.log.flush()
        self._freeze()

    def _freeze(self):
        vars(self.core)[HANDLES] = dict(self.log.handles)
        self.snapshots.append((len(self.segments), freeze(self.core)))
        del vars(self.core)[HANDLES]

    def differs(self):
        """When a replay from each snapshot began to decide otherwise."""
        self.log.flush()
        found = []
        for heard, frozen in self.snapshots:
            replay = Replay(frozen)
            replay.run(self.segments[heard:])
            found.append(replay.differs_ns)
        return found


def record(world, snap_at=None):
    """Record all nodes that start in this world from now on: gives the list of their lives."""
    lives, make_core = [], world._make_core

    def recorded(settings, parts_of):
        lives.append(Recorded(make_core(settings, parts_of), snap_at))
        return NodeProxy(lives[-1].log, lives[-1].core)

    world._make_core = recorded
    return lives


def record_all(monkeypatch):
    """Record the nodes of all worlds that are made from now on."""
    lives, make = [], World.__init__

    def made(world, *given, **named):
        make(world, *given, **named)
        lives.append(record(world, SNAP_AT))

    monkeypatch.setattr(World, "__init__", made)
    return lives


def save(api, file):
    """Save the recording of a process. Gives the files: none if the node does not answer, or records nothing."""
    try:
        status, events = api.call("GET", "/admin/recording")
    except OSError:
        return []
    if status != 200:
        return []
    file.write_text("".join(line.removeprefix("data: ") + "\n" for line in events.splitlines() if line[:5] == "data:"))
    return [file]


def differing(files):
    """Replay recordings in a process of its own: the nodes that then decide otherwise, and when."""
    found = []
    for file in files:
        ended = subprocess.run(
            (sys.executable, "-m", "mpreg_cli", "replay", str(file), "--output", "json"),
            capture_output=True, text=True, check=False, env={**os.environ, "PYTHONHASHSEED": "7"},
        )  # fmt: skip
        told = json.loads(ended.stdout) if ended.stdout else {"same": False, "differs": ended.stderr}
        if not told["same"]:
            found.append((str(file), told["differs"]))
    if files:
        print(f"{len(files)} recordings replay, but {len(found)}")
    return found
