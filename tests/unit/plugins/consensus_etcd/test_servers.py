"""What real etcd servers refuse, and what happens if they fail."""

import signal
from base64 import b64encode
from itertools import count

import anyio
import pytest
from certificates import files  # noqa: F401
from etcd_members import companions, record
from etcd_servers import Etcd, needs_etcd

from mpreg_consensus_etcd import companion
from mpreg_consensus_etcd.messages import Changes, Delete, Failure, Load, Page, Progress, Watch, Write, WriteProbe
from mpreg_core import Backoff
from mpreg_core.toolbox import COMPACTION_KEY

pytestmark = [pytest.mark.anyio, needs_etcd]


@pytest.fixture
def anyio_backend():
    return "asyncio"


def coded(text):
    return b64encode(text.encode()).decode()


async def told(members, kind=Failure, words=""):
    """Wait for an answer that has these words."""
    while words not in str(answer := await members.next("a", kind)):
        pass
    return answer


@pytest.mark.slow
async def test_if_a_member_of_etcd_fails_another_one_is_asked(tmp_path):
    with Etcd(tmp_path, members=3) as servers:
        servers.wait()
        async with companions(servers, timeout=0.5) as members:
            await members.follow("a")
            for number, sign in enumerate((signal.SIGSTOP, signal.SIGCONT, signal.SIGKILL), 2):
                servers.signal(sign)
                made = record(f"k{number}")
                with anyio.fail_after(20):
                    while True:
                        members.ask("a", Write(0, made))
                        members.ask("a", Watch(0, number))
                        with anyio.move_on_after(1):
                            while made not in [entry.record for entry in (await members.next("a", Changes)).entries]:
                                pass
                            break


@pytest.mark.slow
async def test_an_etcd_without_space_says_what_to_do_and_goes_on_when_it_has_some(tmp_path, monkeypatch):
    monkeypatch.setattr(companion, "RETRY_S", Backoff(0.001, companion.RETRY_S.limit))
    with Etcd(tmp_path, options=["--quota-backend-bytes", "200000"]) as servers:
        servers.wait()
        async with companions(servers) as members:
            await members.follow("a")
            # etcd compares its quota with the size of its last commit to disk, so it may take any number of writes.
            for number in count():
                members.ask("a", Write(0, record(f"k{number}", b"x" * 100_000)))
                if isinstance(trouble := await members.next("a", (Changes, Failure)), Failure):
                    break
            assert trouble.writing
            assert trouble.why.startswith("out of space: compact and defragment it, then disarm the NOSPACE alarm")
            await members.reached("a", Watch(0, 2))  # reads go on
            end = servers.call("/v3/kv/deleterange", key="/", range_end="0")["header"]["revision"]
            servers.call("/v3/kv/compaction", revision=end, physical=True)
            servers.call("/v3/maintenance/defragment")
            for alarm in servers.call("/v3/maintenance/alarm", action="GET")["alarms"]:
                servers.call("/v3/maintenance/alarm", action="DEACTIVATE", alarm="NOSPACE", memberID=alarm["memberID"])
            members.ask("a", WriteProbe())
            await members.next("a", Changes)


async def test_users_and_their_rights(tmp_path):
    password = tmp_path / "password"
    password.write_text("secret\r\n", encoding="utf-8-sig")
    with Etcd(tmp_path) as servers:
        servers.wait()
        servers.call("/v3/auth/user/add", name="root", password="r")
        servers.call("/v3/auth/role/add", name="root")
        servers.call("/v3/auth/user/grant", user="root", role="root")
        servers.call("/v3/auth/role/add", name="mpreg")
        allowed = {"permType": "READWRITE", "key": coded("/mpreg/"), "range_end": coded("/mpreg0")}
        servers.call("/v3/auth/role/grant", name="mpreg", perm=allowed)
        servers.call("/v3/auth/user/add", name="hub", password="secret")
        servers.call("/v3/auth/user/grant", user="hub", role="mpreg")
        servers.call("/v3/auth/enable")
        async with companions(servers) as members:
            members.ask("a", Load())
            assert "set username and password_file" in (await told(members)).why
        login = {"username": "hub", "password_file": str(password)}
        async with companions(servers, **login) as members:
            members.ask("a", Load())
            await members.next("a", Page)
            members.ask("a", Watch(0, 1))
            await members.next("a", Progress)
            members.ask("a", Write(0, record("k")))
            assert [entry.key for entry in (await members.next("a", Changes)).entries] == ["k"]
        async with companions(servers, prefix="/other", **login) as members:
            members.ask("a", Load())
            assert "grant it readwrite" in (await told(members)).why
        password.write_text("wrong")
        async with companions(servers, **login) as members:
            members.ask("a", Load())
            assert "it rejected the user name or password" in (await told(members)).why


@pytest.mark.slow
async def test_tls_with_certificates_on_both_sides(tmp_path, files):  # noqa: F811
    cert, key = files.node("etcd")
    flags = ["--cert-file", cert, "--key-file", key, "--client-cert-auth", "--trusted-ca-file", files.ca]
    with Etcd(tmp_path, options=flags, scheme="https") as servers:
        mine = dict(zip(("cert_file", "key_file"), files.node("hub"), strict=True))
        async with companions(servers, ca_file=files.ca, **mine) as members:
            members.ask("a", Watch(0, 1))
            with anyio.fail_after(20):
                while True:
                    with anyio.move_on_after(1):
                        await members.next("a", Progress)
                        break
                    members.ask("a", Watch(0, 1))
            members.ask("a", Write(0, record("k")))
            assert [entry.key for entry in (await members.next("a", Changes)).entries] == ["k"]
        async with companions(servers) as members:
            members.ask("a", Load())
            assert "certificate verify failed" in (await told(members)).why


@pytest.mark.slow
async def test_a_tombstone_is_deleted_only_if_it_is_unchanged_and_a_new_key_needs_the_last_horizon(tmp_path):
    with Etcd(tmp_path) as servers:
        servers.wait()
        async with companions(servers) as members:
            await members.follow("a")

            async def written(question):
                members.ask("a", question)
                return (await members.next("a", Changes)).entries

            (gone,) = await written(Write(0, record("k", gone=True), compacted=0))
            (horizon,) = await written(Write(0, record(COMPACTION_KEY)))
            assert await written(Delete("k", gone.revision - 1)) == ()
            assert [(it.key, it.record) for it in await written(Delete("k", gone.revision))] == [("k", None)]
            assert await written(Write(0, record("k"), compacted=0)) == ()
            assert [it.key for it in await written(Write(0, record("k"), horizon.revision))] == ["k"]
