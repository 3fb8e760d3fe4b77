"""The routers: mpreg's hubs with their gateways, and those of vLLM and SGLang. Each region has one."""

import os
import secrets
import shutil
import subprocess
import tomllib
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from three_nodes.hubs import Hubs, Place, Setup
from three_nodes.regions import Site
from three_nodes.trio import Servers, Unavailable, child_environment, free_ports, program

from prefix_caches.workloads import HOME, INSTANCES

PEERS = {"vllm-router": (), "sglang-router": ("launch",)}
"""The programs, and the words before their options."""

OPENAI = "openai"
"""The way with the balancer `prefix`, whose affinity comes from the route `openai` instead of a header."""

FAIR_SHARES = Path(__file__).resolve().parents[2] / "mpreg-balancer-fair-shares"


class Routers(Servers):
    """Each of the `sites` has a router at its `port`, for instances at its `instance_ports`."""

    def place(self, sites: Mapping[str, Site]) -> None:
        """Choose the ports."""
        self.sites = sites
        self.port = dict(zip(sites, free_ports(len(sites)), strict=True))
        self.instance_ports = {region: free_ports(INSTANCES // len(sites)) for region in sites}

    def hub_of(self, region: str) -> str:
        """Return the address at which the instances of a region register, if they do."""
        return ""

    def token_of(self, subject: str) -> str:
        """Return the token of a program, if it needs one."""
        return ""


class Gateways(Hubs, Routers):
    """A hub in each region, without TLS or a disk."""

    def __init__(self, sites: Mapping[str, Site], balancer: str, *, has_tokens: bool) -> None:
        home = Place(HOME, "global")
        self._place_of = {it: home if it == HOME else Place(it, "regional", home.id) for it in sites}
        super().__init__(list(self._place_of.values()), Setup(is_secure=False, has_disk=False), sites)
        self.place(sites)
        self._balancer = balancer
        self._secret = secrets.token_hex(32) if has_tokens else ""

    def command(self, config: Path) -> tuple[str, ...]:
        """Return the command that runs a hub. It finds `fair-shares` in this repository, without an installation."""
        if self._balancer != "fair-shares":
            return super().command(config)
        project = tomllib.loads((FAIR_SHARES / "pyproject.toml").read_text())["project"]
        name, version, module = project["name"], project["version"], project["entry-points"]["mpreg.v1"][self._balancer]
        info = self.folder / f"{name.replace('-', '_')}-{version}.dist-info"
        info.mkdir(exist_ok=True)
        (info / "METADATA").write_text(f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n")
        (info / "entry_points.txt").write_text(f"[mpreg.v1]\n{self._balancer} = {module}\n")
        path = os.pathsep.join((str(self.folder), str(FAIR_SHARES), child_environment()["PYTHONPATH"]))
        return "env", f"PYTHONPATH={path}", *super().command(config)

    def hub_of(self, region: str) -> str:
        """Return the address of a region's hub."""
        return self.hubs[self._place_of[region].id].address

    def token_of(self, subject: str) -> str:
        """Issue a token, if the hubs need one."""
        if not self._secret:
            return ""
        config = self.folder / f"{self._place_of[HOME].id}.json"
        words = ("token", "issue", "--role", "operator", "--subject", subject, "--config", str(config))
        return subprocess.check_output((program("mpreg", "make install"), *words), text=True).strip()

    def _config(self, place: Place) -> dict[str, Any]:
        security: dict[str, Any] = {}
        if len(self.sites) > 1:  # only the test bed reaches them
            security = {"strangers_are_nodes": True, "authentication": {"method": "none"}}
        if self._secret:
            security["authentication"] = {"method": "jwt", "secret_key": self._secret}
        balancer, route = ("prefix", OPENAI) if self._balancer == OPENAI else (self._balancer, "host")
        return super()._config(place) | {
            "balancer": {"strategy": balancer},
            "plugins": {
                "options": {"gateway": {"host": "127.0.0.1", "port": self.port[place.region], "routes": [route]}}
            },
            "security": security,
        }


class Peer(Routers):
    """Routers with the policy `cache_aware` and their defaults. Each knows only the instances of its region.

    Nothing passes between the regions, so all run at one site, which has only loopback.
    """

    def __init__(self, name: str, regions: Sequence[str]) -> None:
        super().__init__()
        self.name = name
        self._regions = regions
        self._program = _peer_program(name)

    async def start(self) -> None:
        """Start the routers. They wait for their instances."""
        site = self.stack.enter_context(_isolated_site())
        self.place(dict.fromkeys(self._regions, site))
        for region, ports in self.instance_ports.items():
            await self.spawn(
                *site.prefix, "unshare", "--pid", "--fork", "--kill-child",
                "env", "-i", f"HOME={self.folder}", f"TMPDIR={self.folder}", "DO_NOT_TRACK=1", "HF_HUB_OFFLINE=1",
                self._program, *PEERS[self.name], "--policy", "cache_aware", "--log-level", "error",
                "--host", site.host, "--port", str(self.port[region]),
                "--prometheus-host", site.host, "--prometheus-port", str(free_ports(1)[0]),
                "--worker-startup-check-interval", "1", "--worker-urls", *(f"http://{site.host}:{it}" for it in ports),
            )  # fmt: skip


def _peer_program(name: str) -> str:
    """Return the path of a peer. Raises `Unavailable`."""
    variable = name.upper().replace("-", "_")
    if (found := shutil.which(os.environ.get(variable, name))) is None:
        raise Unavailable(f"{name} is not installed: pip install {name}, and put it on the PATH or in ${variable}")
    return found


@contextmanager
def _isolated_site() -> Iterator[Site]:
    """Yield a network namespace that has only loopback. Raises `Unavailable`."""
    ip, name = program("ip", "apt-get install iproute2"), f"mpreg-peer-{secrets.token_hex(4)}"
    if subprocess.call((ip, "netns", "add", name)):
        raise Unavailable("only root may make network namespaces")
    try:
        subprocess.check_call((ip, "-n", name, "link", "set", "lo", "up"))
        yield Site("127.0.0.1", (ip, "netns", "exec", name))
    finally:
        subprocess.check_call((ip, "netns", "delete", name))
