"""Each message in docs/TROUBLESHOOTING.md can be provoked, and reads as the page says."""

import re
import time

import pytest
from reader import PATIENCE_S, ROOT, Reader

PAGE = (ROOT / "docs" / "TROUBLESHOOTING.md").read_text(encoding="utf-8")
MESSAGES = re.findall(r"^\| `(.+?)` \| ", PAGE.partition("## Read the logs")[0], re.MULTILINE)

NODE = "mpreg run --set node.region=eu --set network.listen_host=127.0.0.2 --node-id"
ABOVE = "--parent-hub us --set federation.peers.us=127.0.0.1 --set node.storage=memory"
SECRET = "--set security.authentication.secret_key=0123456789abcdef0123456789abcdef"
ROLE = f'{SECRET} --set "security.authorization.roles={{blog: {{call: [pay]}}}}"'
TLS = (
    "--set security.tls_enabled=true --set security.cert_file=own.pem --set security.key_file=own.key "
    "--set security.ca_file=ca.pem"
)
DOCTOR = f"sh -c 'mpreg doctor --api http://127.0.0.2:8080 --token $(mpreg token issue --role viewer {SECRET})'"
ALIEN = TLS.replace("=own.", "=other/alien.").replace("=ca.", "=other/ca.")
CLIENT = "import anyio; from mpreg_client import Client; anyio.run(Client('127.0.0.1:8080').__aenter__)"
JUNK = (
    "import pathlib; from mpreg_node.storage.wal import WriteAheadLog as W; "
    "w = W(pathlib.Path('data/junk/state')); w.open(); w.append([b'junk']); print('written')"
)
FAILING = (
    "import concurrent.futures as f, mpreg_client.sync as s; c = s.Client('127.0.0.1:8084').__enter__(); "
    "print(len(f.wait([f.ThreadPoolExecutor().submit(c.request, 'worse', 1) for _ in range(25)]).done)); "
    "c.__exit__(None, None, None)"
)
OVERLOADING = (
    "import concurrent.futures as f, mpreg_client.sync as s, time; c = s.Client('127.0.0.1:8084').__enter__(); "
    "c.serve('busy', lambda _: time.sleep(0.2), concurrency=1); print('serving busy', flush=True); "
    "p = f.ThreadPoolExecutor(40); [(p.submit(c.request, 'busy', 1, timeout=1), time.sleep(0.03)) for _ in range(3000)]"
)

PROVOKED_BY = {
    "cannot reach": ["mpreg members --api http://127.0.0.9:8080"],
    "unauthenticated": [f"{NODE} own --hub-tier global {SECRET} &", "mpreg status --api http://127.0.0.2:8080"],
    "forbidden": [
        f"{NODE} own --hub-tier global {SECRET} &",
        f"sh -c 'mpreg state put a 1 --api http://127.0.0.2:8080 --token $(mpreg token issue --role viewer {SECRET})'",
    ],
    "forbidden: ... needs the grant": [
        f"{NODE} own --hub-tier global {ROLE} &",
        f"sh -c 'mpreg request refund 1 --api http://127.0.0.2:8080 --token $(mpreg token issue --role blog {ROLE})'",
    ],
    "there is no key": ["mpreg state get missing"],
    "cannot listen": ["mpreg run --node-id again --hub-tier global --set network.listen_host=127.0.0.1"],
    "the journal has lost": [
        "sh -c 'mkdir -p data/cut && touch data/cut/state.synced && echo emptied' # emptied",
        f"{NODE} cut --hub-tier global --set node.data_dir=data",
    ],
    "cannot decode this record": [
        f'python -c "{JUNK}" # written',
        f"{NODE} junk --hub-tier global --set node.data_dir=data",
    ],
    "expected a data directory of format": [
        "sh -c 'mkdir -p data/later && echo 99 > data/later/format && echo marked' # marked",
        f"{NODE} later --hub-tier global --set node.data_dir=data",
    ],
    "expected no data of pool": [
        f"sh -c 'timeout 8 {NODE} moved --hub-tier regional --set node.data_dir=data; ls data/moved' # consensus",
        f"{NODE} moved --hub-tier regional --set node.data_dir=data --set node.region=us",
    ],
    "unknown key": [f"{NODE} a --set node.hub_teir=local"],
    "unknown ... strategy": [f"{NODE} a --set gossip.strategy=hybird"],
    "expected a loopback address, because no auth": ["mpreg run --set network.listen_host=192.0.2.1"],
    "expected a loopback address, because no keys": ["mpreg run --set network.listen_host=192.0.2.1"],
    "... knows no hub": [f"{NODE} lone --hub-tier regional &"],
    "no hub answers at": [f"{NODE} lost --hub-tier regional --parent-hub us --set federation.peers.us=127.0.0.9 &"],
    "the transport of": [
        f"{NODE} far --hub-tier global --set security.strangers_are_nodes=true --set transport.strategy=nats "
        "--set transport.servers=nats://127.0.0.9:4222 &"
    ],
    "expected federation": [f"{NODE} other --hub-tier regional {ABOVE} --set federation.name=other &"],
    "name a hub": [f"{NODE} low --hub-tier local {ABOVE} &"],
    "id_in_use": [
        f"{NODE} twin --hub-tier regional --set node.region=twin {ABOVE} &",
        f"{NODE} twin --hub-tier regional --set node.region=twin {ABOVE} --set network.listen_host=127.0.0.3 &",
    ],
    "no connection": [
        "mpreg tls ca create # ca.pem",
        "mpreg tls ca create --dir other # ca.pem",
        "mpreg tls cert create --node own # own.pem",
        "mpreg tls cert create --node alien --dir other --out other # alien.pem",
        f"{NODE} own --hub-tier global {TLS} &",
        f"{NODE} alien --hub-tier regional --parent-hub own --set federation.peers.own=127.0.0.2 "
        f"--set network.listen_host=127.0.0.3 {ALIEN} &",
    ],
    "... runs": [f"{NODE} phi --hub-tier regional --set node.region=phi {ABOVE} --plugins phi &", "mpreg health"],
    "no known instance": ["mpreg request nobody 1"],
    "... cannot be served": [
        "mpreg instances register ill --service ill --status unhealthy # ill",
        "mpreg request ill 1",
    ],
    "service ... has no": ["mpreg instances register down --service down --status unhealthy # down", "mpreg doctor"],
    "service ... fails": ["mpreg serve worse -- false &", f'python -c "{FAILING}" # 25', "mpreg doctor"],
    "service ... is overloaded": [f'python -c "{OVERLOADING}" &', "mpreg doctor"],
    "handler_failed": ["mpreg serve bad -- false &", "mpreg request bad 1"],
    "timeout": ["mpreg serve slow -- sleep 3 &", "mpreg request slow 1 --timeout 0.5"],
    "no hub answers in": [f'python -c "{CLIENT}"'],
    "timed out without": [
        f"{NODE} voter --hub-tier regional --set node.region=voter {ABOVE} &",
        "mpreg propose voters 1 # 2 of 2",
        "kill",
        "mpreg state put a 1 --consistency linearizable",
    ],
    "... of the voters": [
        f"{NODE} voter --hub-tier regional --set node.region=voter {ABOVE} &",
        "mpreg propose voters 1 # 2 of 2",
        "kill",
        "mpreg health",
    ],
    "this node's certificate": [
        "mpreg tls ca create # ca.pem",
        "mpreg tls cert create --node own --days 5 # own.pem",
        f"{NODE} own --hub-tier global {TLS} &",
    ],
    "the roles differ": [
        f"{NODE} own --hub-tier global {ROLE} &",
        f"{NODE} odd --hub-tier regional --parent-hub own --set federation.peers.own=127.0.0.2 "
        f"--set network.listen_host=127.0.0.3 {ROLE.replace('pay', 'news')} &",
        DOCTOR,
    ],
    "roles are not": [f"{NODE} own --hub-tier global {ROLE} --set security.authorization.enforce=false &", DOCTOR],
    "lost the hub": [
        f"{NODE} above --hub-tier regional --set node.region=above {ABOVE} &",
        f"{NODE} below --hub-tier local --set node.region=above --parent-hub above "
        "--set federation.peers.above=127.0.0.2 --set network.listen_host=127.0.0.3 &",
        "kill",
    ],
}
"""How a message begins -> what brings it up, beside the global hub `us`.

A command with `&` goes on. `kill` kills the first of them. A command with a comment is repeated until it prints that.
"""


READY = re.compile("the node is ready|^serving ", re.MULTILINE)

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(120)]  # each message takes some processes


@pytest.fixture(scope="module")
def hub(tmp_path_factory):
    """The global hub `us`, which all others know."""
    reader = Reader(tmp_path_factory.mktemp("hub"))
    reader.start("mpreg run --node-id us --hub-tier global --set network.listen_host=127.0.0.1", "1")
    until(lambda: READY.search(reader.told()))
    yield reader
    reader.stop()


@pytest.fixture
def reader(hub, tmp_path):
    reader = Reader(tmp_path)
    reader.network, reader.env = hub.network, hub.env
    yield reader
    reader.stop()


def until(condition):
    ends = time.monotonic() + PATIENCE_S
    while not (found := condition()):
        assert time.monotonic() < ends
        time.sleep(0.05)
    return found


def test_the_page_and_the_table_have_the_same_messages():
    assert len(MESSAGES) == len(PROVOKED_BY)
    assert [text for text, start in zip(MESSAGES, PROVOKED_BY, strict=True) if not text.startswith(start)] == []


@pytest.mark.parametrize(("message", "steps"), [*zip(MESSAGES, PROVOKED_BY.values(), strict=False)], ids=PROVOKED_BY)
def test_a_message_reads_as_the_page_says(message, steps, reader):
    for number, step in enumerate(steps, start=1):
        if step == "kill":
            reader.terminals["1"].kill()
        elif " # " in step:
            command, awaited = step.split(" # ")
            reader.expect(command, f"...{awaited}...")
        elif step.endswith("&"):
            reader.start(step.removesuffix("&"), str(number))
            if step != steps[-1]:
                until(lambda: READY.search((reader.folder / f"terminal-{number}").read_text()))  # noqa: B023
    wanted = re.compile(r"[^\n]*".join(map(re.escape, message.split("..."))))
    last = "" if steps[-1].endswith("&") or steps[-1] == "kill" else steps[-1]
    until(lambda: wanted.search(" ".join(reader.run(last)[1].split()) if last else reader.told()))
