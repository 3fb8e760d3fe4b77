"""What `mpreg security`, `invite` and `join` refuse before they ask a node, and the operator's file of secrets."""

import errno
import os
import ssl
from pathlib import Path
from types import SimpleNamespace

import pytest
import typer

from mpreg_cli.operate.init.directory import new_directory
from mpreg_cli.operate.join.pinned_hub import PinnedHub
from mpreg_cli.operate.security.keys import new_key
from mpreg_cli.operate.security.secrets_file import read_secrets, save_secret
from mpreg_node import load_config

PIN = "sha256:" + "0" * 64
JOIN = ("join", "https://hub.invalid", "--token", "a", "--root", PIN)


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize(
    ("words", "error"),
    [
        ("security revoke", "expected one of --subject"),
        ("security revoke --jti eyJa.b.c", "whole token"),
        ("security set-roles", "either FILE or --reset"),
        ("security rotate-token-secret s.yaml --overlap soon", "expected a time"),
        ("security rotate-gossip-key s.yaml --api http://hub.invalid", "expected HTTPS for a secret"),
        ("invite --region eu", "--region with --hub-tier"),
        (f"join http://hub.invalid --token a --root {PIN}", "expected a URL"),
        (f"join https://hub.invalid --token a --root {PIN[:-1]}", "64 hex digits"),
        (f"join https://hub.invalid --token a --root {PIN} --out ..", "expected a new or empty directory"),
    ],
)
def test_wrong_arguments_are_named(cli, words, error):
    refused = cli(*words.split())
    assert (bool(refused.exit_code), error in refused.stderr) == (True, True), refused.stderr


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("security: {authorization: {admin_roles: [a]}, listed_roles_only: true}", "listed_roles_only: unknown key"),
        ("roles: {blog: {call: [a]}}", "roles: unknown key"),
        ("security: {authorization: {roles: {blog: {call: }}}}", "expected a grant, got nothing"),
        ("node: {id: a}", "expected the section security.authorization"),
    ],
)
def test_roles_that_cannot_mean_what_was_written_are_not_sent(cli, text, error):
    Path("roles.yaml").write_text(text)
    refused = cli("security", "set-roles", "roles.yaml")
    assert (refused.exit_code, error in refused.stderr) == (78, True), refused.stderr


@pytest.fixture
def join(cli, monkeypatch):
    """`join(out)` runs `mpreg join` at a hub that admits anybody."""
    config = {"node": {"id": "new"}, "network": {}}
    admitted = SimpleNamespace(config=config, host="10.0.0.1", dns_allow=(), files={}, record={})
    monkeypatch.setattr(PinnedHub, "join", lambda *_: admitted)
    return lambda out: cli(*JOIN, "--out", out)


@pytest.mark.parametrize("left", [(), ("lost+found",)])
@pytest.mark.parametrize("is_mounted", [False, True])
def test_a_join_fills_an_empty_directory_and_leaves_nothing_beside_it(join, tmp_path, monkeypatch, left, is_mounted):
    def within_one_mount(rename):
        def checked(old, new):
            if len({"volume" in Path(it).absolute().parts for it in (old, new)}) > 1:
                raise OSError(errno.EXDEV, os.strerror(errno.EXDEV))
            rename(old, new)

        return checked

    for name in ("", *left):
        Path("volume", name).mkdir()
    for name in ("rename", "replace") if is_mounted else ():
        monkeypatch.setattr(os, name, within_one_mount(getattr(os, name)))
    monkeypatch.chdir("volume")
    beside = {*tmp_path.iterdir()}
    joined = join(".")
    assert joined.exit_code == 0, joined.stderr
    assert {it.name for it in Path().iterdir()} == {"data", "node.key", "node.yaml", *left}
    assert ({*tmp_path.iterdir()}, Path().stat().st_mode & 0o777) == (beside, 0o700)


def test_an_empty_directory_stays_empty_until_the_hub_has_admitted_the_host(cli, monkeypatch):
    def lost_response(hub, *_):
        hub.may_be_admitted = True
        seen.extend(out.iterdir())
        raise typer.Exit(3)

    seen = []
    (out := Path("prepared")).mkdir()
    monkeypatch.setattr(PinnedHub, "join", lost_response)
    assert (cli(*JOIN, "--out", "prepared").exit_code, seen, [*out.iterdir()]) == (3, [], [])


def test_a_join_puts_no_secrets_into_the_directory_of_another_user(join, monkeypatch):
    (out := Path("theirs")).mkdir()
    before = out.stat()
    monkeypatch.setattr("os.geteuid", lambda: before.st_uid + 1)
    assert (join("theirs").exit_code, os.path.samestat(before, out.stat())) == (0, False)


@pytest.mark.parametrize("is_prepared", [False, True])
def test_a_second_run_leaves_the_files_that_the_first_is_writing(tmp_path, is_prepared):
    out = tmp_path / "node"
    if is_prepared:
        out.mkdir()
    with new_directory(out) as first:
        (first / "node.key").touch()
        with pytest.raises(TimeoutError), new_directory(out):
            raise TimeoutError
        (first / "node.yaml").touch()
    assert sorted(it.name for it in out.iterdir()) == ["node.key", "node.yaml"]


def test_a_directory_that_cannot_be_replaced_is_refused_before_the_token_is_spent(join, monkeypatch):
    Path("theirs/lost+found").mkdir(parents=True)
    monkeypatch.setattr("os.geteuid", lambda: Path("theirs").stat().st_uid + 1)
    assert "theirs has files" in join("theirs").stderr


def test_a_join_replaces_an_empty_directory_that_it_may_not_write(join, monkeypatch):
    (out := Path("locked")).mkdir(0o555)
    before = out.stat()
    monkeypatch.setattr("os.access", lambda path, mode: not mode & os.W_OK)  # also for root
    assert (join("locked").exit_code, os.path.samestat(before, out.stat())) == (0, False)


@pytest.mark.parametrize(("code", "remedy"), [(9, "check the clocks"), (20, "intermediate CAs"), (0, "open that port")])
def test_a_join_that_cannot_connect_gives_the_remedy_for_the_cause(cli, monkeypatch, code, remedy):
    def connect(connection):
        error = ssl.SSLCertVerificationError(1, "refused") if code else ConnectionRefusedError()
        error.verify_code, error.verify_message, error.reason = code, "refused", "CERTIFICATE_VERIFY_FAILED"
        raise error

    monkeypatch.setattr("http.client.HTTPSConnection.connect", connect)
    refused = cli(*JOIN)
    assert (refused.exit_code, remedy in refused.stderr) == (3, True), refused.stderr


def test_a_rotation_creates_a_private_file_and_later_keeps_its_comments():
    file, first, second = Path("secrets.yaml"), new_key(), new_key()
    save_secret(file, read_secrets(file, "planet"), "token_secrets", first, {"issuer": "us"})
    file.write_text(before := file.read_text() + "# mine\n")
    save_secret(file, read_secrets(file, "planet"), "token_secrets", second, {})
    assert (file.read_text(), file.stat().st_mode & 0o777) == (before.replace(first, second), 0o600)
    assert load_config(file, env={}).security.authentication.issuer == "us"
    with pytest.raises(SystemExit):
        read_secrets(file, "another")
