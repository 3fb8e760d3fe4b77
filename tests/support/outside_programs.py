"""Programs of others, run beside a test. They check for no updates, and talk to loopback only."""

import os
import shutil
import subprocess
from contextlib import contextmanager

from free_ports import free_ports

HOST = "127.64.0.2"
ENV = {"PATH": os.environ.get("PATH", ""), "CHECKPOINT_DISABLE": "1"}


@contextmanager
def running(directory, *argv):
    """Run a program in a directory until the block ends. Its output goes to a file there."""
    with (directory / f"{os.path.basename(argv[0])}.log").open("w") as log:
        command = (shutil.which(argv[0]), *map(str, argv[1:]))
        with subprocess.Popen(command, cwd=directory, stdout=log, stderr=log, env=ENV) as process:
            try:
                yield process
            finally:
                process.kill()


@contextmanager
def consul_agent(directory, *flags):
    """Run `consul agent -dev`, and yield its HTTP port."""
    ports = dict(zip(("http", "dns", "server", "serf_lan"), free_ports(4), strict=True))
    listed = "".join(f"{name} = {port}\n" for name, port in {**ports, "serf_wan": -1, "grpc": -1}.items())
    settings = f"disable_update_check = true\nrecursors = []\nconnect {{ enabled = false }}\nports {{\n{listed}}}"
    with running(directory, "consul", "agent", "-dev", "-bind", HOST, "-client", HOST, "-hcl", settings, *flags):
        yield ports["http"]
