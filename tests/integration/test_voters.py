"""What happens to the voters of a pool, between real processes: rolling restarts, dead nodes, damaged journals."""

import shutil
import signal
import time

import pytest

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(240)]

each_engine = pytest.mark.parametrize("engine", ["quorum", "raft"])

PATIENCE_S = 60
JOURNAL = "global%2Fconsensus"


class Hubs:
    """Global hubs with data directories, which have formed a pool."""

    def __init__(self, tools, folder, names, engine="quorum"):
        self._tools, self._folder = tools, folder
        ports = {name: tools.free_ports() for name in names}
        self.nodes = {}
        for name in names:
            seeds = [f"127.0.0.1:{ports[other]['membership_port']}" for other in names if other != name]
            config = {
                "node": {"id": name, "region": "eu", "hub_tier": "global", "data_dir": str(folder / "data")},
                "network": {"listen_host": "127.0.0.1"},
                "federation": {"seeds": seeds, "bootstrap_expect": len(names)} if seeds else {},
                "tiers": {"global": {"consensus": {"strategy": engine}}},
            }
            self.nodes[name] = tools.node(folder, config, ports=ports[name])
        self.start(*names)
        self.until(lambda: all(self.voters(name) == names for name in names), "all vote")

    def __getitem__(self, name):
        return self.nodes[name]

    def until(self, condition, what):
        self._tools.until(condition, PATIENCE_S, what)

    def start(self, *names):
        for name in names:
            self[name].start()
        self.until(lambda: all(self[name].answers() for name in names), f"{names} run")

    def stop(self, name):
        self[name].signal(signal.SIGTERM)
        self[name].ended(PATIENCE_S)

    def data(self, name):
        return self._folder / "data" / name

    def voters(self, at):
        return "".join(self[at].get("/api/consensus/status")["pools"][0]["voters"])

    def write(self, at, key, value):
        path = f"/api/state/{key}?consistency=linearizable"
        self.until(lambda: self[at].ask("PUT", path, {"value": value})[0] == 200, f"{at} writes")

    def read(self, at, key):
        """The first linearizable read that is answered."""
        answers = []
        path = f"/api/state/{key}?consistency=linearizable"
        self.until(lambda: answers.append(self[at].ask("GET", path)) or answers[-1][0] < 500, f"{at} reads")
        return answers[-1][1].get("value")


def has_the_new_value(data):
    return any(b"the new value" in file.read_bytes() for file in (data / JOURNAL).glob("*.log"))


def cut(data):
    for file in (data / JOURNAL).glob("*.log"):
        file.write_bytes(file.read_bytes().partition(b"the new value")[0])


def zeroed(data):
    for file in (data / JOURNAL).glob("*.log"):
        whole = file.read_bytes()
        file.write_bytes(whole.partition(b"the new value")[0].ljust(len(whole), b"\0"))


def missing(data):
    shutil.rmtree(data / JOURNAL)


@each_engine
def test_a_returning_voter_stands_still_while_the_next_one_leaves(tools, tmp_path, engine):
    hubs = Hubs(tools, tmp_path, "abc", engine)
    hubs.stop("b")
    assert hubs["a"].ask("POST", "/admin/force-leave", {"node": "b"})[0] == 200  # or it would keep its vote
    hubs.until(lambda: hubs.voters("a") == "ac", "b is no voter")
    hubs.write("a", "key", 1)
    hubs["b"].start()
    hubs.until(lambda: hubs["a"].members("global")["b"]["status"] == "alive", "b is back")

    def is_promoted_while_it_stands_still():
        hubs["b"].signal(signal.SIGCONT)
        time.sleep(0.02)
        hubs["b"].signal(signal.SIGSTOP)
        time.sleep(0.7)
        return hubs.voters("a") == "abc"

    hubs.until(is_promoted_while_it_stands_still, "b is a voter")
    hubs.stop("c")
    hubs["b"].signal(signal.SIGCONT)
    hubs.until(hubs["b"].answers, "b serves its API")
    assert hubs.read("b", "key") == 1
    hubs.write("a", "key", 2)


@each_engine
def test_a_hub_dies_while_another_is_restarted(tools, tmp_path, engine):
    hubs = Hubs(tools, tmp_path, "abc", engine)
    hubs.stop("c")
    hubs.write("a", "key", 1)
    hubs["a"].kill()
    hubs.start("c")
    assert hubs.read("c", "key") == 1
    hubs.write("b", "key", 2)


@each_engine
def test_each_hub_is_restarted_with_an_empty_disk_as_soon_as_the_last_is_ready(tools, tmp_path, engine):
    hubs = Hubs(tools, tmp_path, "abc", engine)
    hubs.write("a", "key", 1)
    for name in "abc":
        hubs.stop(name)
        shutil.rmtree(hubs.data(name))
        hubs.start(name)
        hubs.until(lambda name=name: hubs[name].ask("GET", "/readyz")[0] == 200, f"{name} is ready")
    assert hubs.read("c", "key") == 1
    hubs.write("a", "key", 2)


def test_one_command_removes_a_dead_hub(tools, tmp_path):
    hubs = Hubs(tools, tmp_path, "abc")

    def force_leave(node):
        return tools.mpreg("force-leave", node, "--api", hubs["a"].address("listen_port"), "--output", "table")

    for node, status, words in (("c", 409, "expected a failed node"), ("nobody", 404, "expected a member of global")):
        assert hubs["a"].ask("POST", "/admin/force-leave", {"node": node})[0] == status
        code, _, error = force_leave(node)
        assert (code, words in error) == (1, True), error
    hubs["c"].kill()
    hubs.until(lambda: hubs["a"].members("global")["c"]["status"] == "failed", "c has failed")
    code, table, error = force_leave("c")
    assert (code, table.split()) == (0, ["POOL", "VOTERS", "global", "a,", "b"]), error
    hubs["b"].kill()
    hubs.until(lambda: hubs["a"].members("global")["b"]["status"] == "failed", "b has failed")
    code, _, error = force_leave("b")
    assert (code, "b has left, but is still a voter of global" in error) == (1, True), error


def test_a_single_hub_refuses_to_start_with_a_journal_that_lost_writes_until_that_is_accepted(tools, tmp_path):
    hubs = Hubs(tools, tmp_path, "a")
    hubs.write("a", "key", "the old value")
    hubs.write("a", "key", "the new value")
    hubs.stop("a")
    shutil.copytree(hubs.data("a"), tmp_path / "whole")
    for count, damage in enumerate((missing, zeroed, cut), start=1):
        shutil.rmtree(hubs.data("a"))
        damage(shutil.copytree(tmp_path / "whole", hubs.data("a")))
        assert hubs["a"].start().ended(PATIENCE_S) != 0
        assert hubs["a"].log().count("the journal has lost acknowledged records") == count
    watermark = hubs.data("a") / f"{JOURNAL}.synced"
    assert f"delete {watermark} to start without them" in hubs["a"].log()
    watermark.unlink()
    hubs.start("a")
    assert hubs.read("a", "key") == "the old value"


@each_engine
def test_a_pool_is_recovered_after_all_its_journals_were_cut(tools, tmp_path, engine):
    hubs = Hubs(tools, tmp_path, "abc", engine)
    for value in ("the old value", "the new value"):
        hubs.write("a", "key", value)
        assert [hubs.read(name, "key") for name in "abc"] == [value] * 3
    hubs.until(lambda: all(map(has_the_new_value, map(hubs.data, "abc"))), "all have it on their disks")
    hubs.write("a", "other", 1)
    for name in "abc":
        hubs[name].kill()
        cut(hubs.data(name))
    hubs.start(*"abc")
    hubs.until(lambda: {*hubs["b"].get("/api/quorum?pool=global")["voters"].values()} == {"lost its disk"}, "b knows")
    assert hubs["b"].get("/api/quorum?pool=global")["newest_ms"] or engine == "quorum"  # it writes decisions late
    code, _, error = tools.mpreg("recover", "--yes", "--api", hubs["b"].address("listen_port"))
    assert code == 0, error
    assert hubs.read("c", "key") == "the old value"


@pytest.mark.parametrize("damage", ["cut", "an older copy"])
@each_engine
def test_one_of_three_hubs_says_that_it_lost_a_write_and_no_read_goes_back(tools, tmp_path, engine, damage):
    hubs = Hubs(tools, tmp_path, "abc", engine)
    hubs.write("a", "key", "the old value")
    hubs["c"].kill()
    hubs["b"].signal(signal.SIGSTOP)
    shutil.copytree(hubs.data("b"), tmp_path / "older")
    hubs["b"].signal(signal.SIGCONT)
    hubs.write("a", "key", "the new value")
    hubs["b"].kill()
    if damage == "cut":  # its own files show it, so no witness is needed
        cut(hubs.data("b"))
        hubs["a"].kill()
        hubs.start("b", "c")
        assert hubs["c"].ask("GET", "/api/state/key?consistency=linearizable")[0] == 503
        hubs.start("a")
    else:
        shutil.rmtree(hubs.data("b"))
        shutil.copytree(tmp_path / "older", hubs.data("b"))
        hubs.start("b", "c")
    assert hubs.read("c", "key") == "the new value"

    said = "the journal global/consensus has lost acknowledged records"
    hubs.until(lambda: said in hubs["b"].log(), "b logs it")
    assert said in str(hubs["b"].get("/health")["checks"]["journals"])
    hubs.until(lambda: said in str(hubs["c"].get("/api/doctor")["findings"]), "the doctor knows it at c")
    hubs.until(lambda: "does not vote" not in str(hubs["b"].get("/health")), "b has caught up")
    hubs.write("b", "other", 1)
