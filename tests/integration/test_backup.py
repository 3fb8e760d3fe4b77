"""`kill -9` in the middle of a backup or a restore: the same command goes on, and all members hold the copy."""

import json
import shutil
import signal
import subprocess
import sys
import time
from hashlib import sha256
from statistics import mean

import anyio
import msgspec
import pytest
import yaml
from anyio import to_thread

from mpreg_client import Client
from mpreg_node.crdt.registers import LWWRegister, Register
from mpreg_node.crdt.version import Version, encode
from mpreg_node.security.jwt import Tokens

pytestmark = [pytest.mark.integration, pytest.mark.timeout(300), pytest.mark.slow]

KEYS = 10_000
COMMAND_S = 120


@pytest.fixture
def federation(tools, tmp_path):
    """A global hub and a regional one: the two members of the pool `global`."""
    places = [place for place in tools.three_tiers if place.tier in ("global", "regional")][:2]
    federation = tools.Federation(places)
    ports = {place.id: tools.free_ports() for place in places}
    for name, tier, region, parent in places:
        config = tools.guide_config(
            name, tier, region, parent,
            node={"data_dir": str(tmp_path / f"data-{name}")},
            network={"listen_host": "127.0.0.1"},
            federation={"peers": {parent: tools.peer_of(ports[parent])} if parent else {}},
        )  # fmt: skip
        federation.nodes[name] = tools.node(tmp_path, config, ports=ports[name])
    federation.start_all()
    return federation


@pytest.fixture
def copy(tmp_path):
    return written(tmp_path / "made.copy", KEYS)


@pytest.fixture
def many(tmp_path):
    return written(tmp_path / "many.copy", 100_000)


def written(path, count):
    """A file as docs/reference/deployment.md describes it."""
    header = {"mpreg": "backup", "version": 1, "pool": "global", "node": "n", "taken": "then", "complete": True}
    lines = [json.dumps(header).encode()]
    for first in range(0, count, 500):
        keys = [("federation", f"/k-{number:05}", version(number)) for number in range(first, first + 500)]
        lines.append(msgspec.json.encode({"keys": keys}))
    text = b"".join(line + b"\n" for line in lines)
    end = {"total": count, "sha256": sha256(text).hexdigest()}
    path.write_bytes(text + json.dumps(end).encode() + b"\n")
    return path


async def echo(word: str) -> str:
    return word


def routing(node):
    return f"127.0.0.1:{node.ports['routing_port']}"


def version(number):
    return encode(Version(0, LWWRegister(Register(1, "n", b"%d" % number))))


def begin(node, *arguments):
    command = [sys.executable, "-m", "mpreg_cli", *map(str, arguments), "--api", node.address("listen_port")]
    return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)


def run(node, *arguments):
    running = begin(node, *arguments)
    out, err = running.communicate(timeout=COMMAND_S)
    assert running.returncode == 0, err
    return out + err


def has(node, number):
    return node.ask("GET", f"/api/state/k-{number:05}")[0] == 200


def content(node):
    """All keys and values of users that a node has."""
    found, after = {}, ""
    while after is not None:
        answer = node.get(f"/api/state?limit=1000&after={after}")
        found.update({entry["key"]: entry["value"] for entry in answer["entries"] if entry["key"] != "mpreg.restored"})
        after = answer["next"]
    return found


def test_the_same_command_goes_on_after_a_kill(tools, federation, copy, tmp_path):
    asked, other = federation.nodes.values()
    wanted = {f"k-{number:05}": number for number in range(KEYS)}
    assert asked.ask("PUT", "/api/state/rubbish", {"value": 1})[0] == 200

    # The command is killed in the middle of a restore, then the node that it asks.
    restoring = begin(asked, "restore", copy, "--yes")
    tools.until(lambda: has(asked, 600), 60, "the restore is under way")
    restoring.kill()
    restoring.communicate()
    assert not has(asked, KEYS - 1)
    restoring = begin(asked, "restore", copy, "--yes")
    tools.until(lambda: has(asked, 2_600), 60, "the restore is further")
    asked.kill()
    assert "the connection broke" in restoring.communicate(timeout=COMMAND_S)[1]
    asked.start()
    tools.until(lambda: asked.answers("/readyz"), 40, "it is back")
    run(asked, "restore", copy, "--yes")
    assert content(asked) == content(other) == wanted

    # The same for a backup: the copy before stays.
    file = tmp_path / "taken.copy"
    run(asked, "backup", file)
    before, part = file.read_bytes(), tmp_path / "taken.copy.part"
    for victim in ("command", "node"):
        backing = begin(asked, "backup", file)
        tools.until(lambda: part.exists() and part.stat().st_size > 0, 60, "the backup is under way")
        backing.send_signal(signal.SIGKILL) if victim == "command" else asked.kill()
        backing.communicate(timeout=COMMAND_S)
        assert backing.returncode != 0
        assert file.read_bytes() == before
        part.unlink(missing_ok=True)
    asked.start()
    tools.until(lambda: asked.answers("/readyz"), 40, "it is back")
    assert json.loads(run(asked, "backup", file).partition("\nmpreg:")[0])["total"] == KEYS
    assert file.read_bytes() != before


@pytest.mark.parametrize("anyio_backend", ["asyncio"])
@pytest.mark.parametrize("engine", ["quorum", "raft"])
async def test_a_hub_that_lost_its_disk_gets_its_jobs_and_dead_letters_back(tools, tmp_path, engine, anyio_backend):
    sections = {"node": {"data_dir": str(tmp_path / "data")}, "network": {"listen_host": "127.0.0.1"}}
    config = tools.guide_config(
        "hub", "global", "eu", tiers={"global": {"consensus": {"strategy": engine}}}, **sections
    )
    hub = tools.node(tmp_path, config | {"federation": {}}, ports=tools.free_ports())

    def start():
        hub.start()
        tools.until(lambda: hub.answers("/readyz") and hub.get("/api/quorum?pool=global")["decides"], 40, "a quorum")

    def waiting():
        return {queue["name"]: queue["waiting"] for queue in hub.get("/api/queues")["queues"]}

    start()
    async with Client(routing(hub)) as client:
        await client.queue("mail").put("cannot be sent")
        while "mail.dead" not in waiting() or "mail" in waiting():
            async for job in client.queue("mail").work(attempts=1, until_empty=True):
                await job.nak()
        await client.queue("orders").put(*range(20))
    run(hub, "backup", tmp_path / "pool.backup")
    hub.kill()
    shutil.rmtree(tmp_path / "data")
    start()
    run(hub, "restore", tmp_path / "pool.backup", "--yes")
    assert waiting() == {"mail.dead": 1, "orders": 20}


@pytest.mark.bench
@pytest.mark.parametrize("anyio_backend", ["asyncio"])
async def test_how_long_a_backup_takes_and_how_much_it_slows_requests(federation, many, tmp_path, anyio_backend):
    asked, other = federation.nodes.values()
    took, slower = {}, []

    async def timed(name, *arguments):
        start = time.monotonic()
        await to_thread.run_sync(run, asked, name, *arguments)
        took[name] = time.monotonic() - start

    async def rate(client, is_over):
        """Requests in a second, one after the other."""
        start, count = time.monotonic(), 0
        while not is_over():
            await client.request("echo", "x")
            count += 1
        return count / (time.monotonic() - start)

    await timed("restore", many, "--yes")
    async with Client(routing(other)) as serving, Client(routing(asked)) as client:
        await serving.serve("echo", echo)
        with anyio.fail_after(10):
            while not await client.discover("echo"):
                await anyio.sleep(0.05)
        for _ in range(5):
            quiet_until = time.monotonic() + 5
            quiet = await rate(client, lambda until=quiet_until: time.monotonic() > until)
            took.pop("backup", None)
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(timed, "backup", tmp_path / "taken.copy")
                slower.append(1 - await rate(client, lambda: "backup" in took) / quiet)
    print(f"\n100,000 keys: restored in {took['restore']:.1f} s, copied in {took['backup']:.1f} s")
    print(f"a backup slows requests by {mean(slower):.0%}: {' '.join(f'{each:.0%}' for each in slower)}")


def test_a_restore_after_the_loss_of_all_disks_brings_back_revocations_and_roles_but_no_secret(tools, tmp_path):
    config = {
        "node": {"id": "hub", "hub_tier": "global", "data_dir": str(tmp_path / "data")},
        "network": {"listen_host": "127.0.0.1"},
        "security": {"authentication": {"secret_key": (secret := "s3" * 20)}},
    }
    hub, copy = tools.node(tmp_path, config, ports=tools.free_ports()), tmp_path / "copy"
    (tmp_path / "roles.yaml").write_text("security: {authorization: {roles: {blog: {read: [blog/]}}}}\n")

    def mpreg(*words, subject="root", role="admin"):
        token = Tokens("mpreg", secret=secret).issue(subject, role, int(time.time()), 600)
        return tools.mpreg(*words, env={"MPREG_API": hub.address("listen_port"), "MPREG_TOKEN": token})

    def refusals():
        return [mpreg("state", "get", "blog/k", subject=who, role="blog")[2] for who in ("ann", "bob")]

    tools.until(lambda: hub.answers("/readyz"), 40, f"{hub.start().id} is ready")
    for line in ("state put blog/k 1", "security revoke --subject ann", f"security set-roles {tmp_path}/roles.yaml"):
        assert (done := mpreg(*line.split()))[0] == 0, done
    assert mpreg("security", "rotate-token-secret", tmp_path / "secrets.yaml", "--overlap", "1h")[0] == 0
    assert mpreg("backup", copy)[0] == 0
    rotated = yaml.safe_load((tmp_path / "secrets.yaml").read_text())["security"]["authentication"]["secret_key"]
    assert [it for it in (secret, rotated) if it in copy.read_text()] == []

    hub.kill()
    shutil.rmtree(tmp_path / "data")
    tools.until(lambda: hub.answers("/readyz"), 40, f"{hub.start().id} is ready")
    code, _, said = mpreg("restore", copy, "--yes")
    assert (code, "revocations and roles from after" in said) == (0, True), said
    ann, bob = refusals()
    assert ("revoked" in ann, bob) == (True, "")
