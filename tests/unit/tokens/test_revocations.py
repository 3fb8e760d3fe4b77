"""Lists of revoked tokens, as people type and save them."""

import pytest

from mpreg_core import ConfigError
from mpreg_core.api.identity import Identity
from mpreg_node.security.jwt import Tokens
from mpreg_node.security.token_files import read_revocations

TEXT = "# lost laptops\r\nsub billing\r\njti 3f2a # stolen\r\n"


@pytest.fixture
def file(tmp_path):
    (tmp_path / "revoked").touch()
    return tmp_path / "revoked"


def revoked(tokens, subject, at_s=0, token_id=""):
    return tokens.is_revoked(Identity(subject, "viewer", token_id=token_id), at_s * 1000)


@pytest.mark.parametrize(
    "raw",
    [
        *(TEXT.encode(encoding) for encoding in ("utf-8", "utf-8-sig")),
        TEXT.replace("\r\n", "\r").encode(),
        "# für Jörg\nsub billing # Jörg\njti 3f2a".encode(),
        "sub billing\n".encode("utf-8-sig") + "jti 3f2a\n".encode("utf-8-sig"),
        b"sub billing#left in May\njti 3f2a#stolen\n",
        b"  SUB\tbilling \nJti:  3f2a\n",
        b"- sub: \"billing\"  # gone\n// too\njti='3f2a'\n",
        "sub\u00a0billing\u200b\njti 3f2a# stolen\n".encode(),
    ],
)
def test_a_file_means_the_same_however_it_was_saved(file, raw):
    file.write_bytes(raw)
    tokens = Tokens("planet", revoked_file=str(file))
    assert revoked(tokens, "billing")
    assert revoked(tokens, "ops", token_id="3f2a")
    assert not revoked(tokens, "ops")


@pytest.mark.parametrize(
    ("line", "ended", "spared"),
    [
        ("sub guest_example.org#EXT#@corp.example # left", "guest_example.org#EXT#@corp.example", "guest_example.org"),
        ("sub agent #3", "agent #3", "agent #4"),
        ("sub agent #3 # stolen", "agent #3", "agent #4"),
        ('sub "agent #3"', "agent #3", "agent"),
        ("sub billing#gone", "billing", "gone"),
        ("sub team#ops", "team#ops", "team#dev"),
        ("sub ann#1234", "ann#1234", "ann"),
        ("sub #ops", "#ops", ""),
        ("sub CN=Ann Lee, O=Corp", "CN=Ann Lee, O=Corp", "CN=Ann"),
        ("sub Jo\u0308rg", "J\u00f6rg", "Jorg"),
    ],
)
def test_a_name_is_not_cut(file, line, ended, spared):
    file.write_text(line, encoding="utf-8")
    tokens = Tokens("planet", revoked_file=str(file))
    assert (revoked(tokens, ended), revoked(tokens, spared)) == (True, False)


@pytest.mark.parametrize(
    "line",
    [
        b"billing",
        b"sub",
        b"sub # who?",
        b'sub ""',
        b'sub "a',
        b'sub "c", "d"',
        b"jti a b",
        "sub J\ufffdrg".encode(),
        b"jti eyJhb.eyJz.c2ln",
    ],
)
def test_a_line_that_is_not_understood_is_named_and_voids_no_other(file, line):
    file.write_bytes(b"sub a\n" + line + b"\nsub b\n")
    found, (error,), _ = read_revocations(str(file))
    assert found == {("sub", "a"), ("sub", "b")}
    assert "in line 2 of" in error.message


@pytest.mark.parametrize("kept", [0, 4, 8, 13, 14])
def test_lines_that_are_overwritten_with_nuls_stay_in_force_and_are_reported(file, kept):
    file.write_bytes(text := b"sub ann\nsub bob\n")
    tokens = Tokens("planet", revoked_file=str(file))
    file.write_bytes(text[:kept].ljust(len(text), b"\0"))
    assert ("NUL bytes" in tokens.problems(2000)[0], revoked(tokens, "bob", 2)) == (True, True)


UNREADABLE = {
    "Windows-1252": "sub Jörg\r\n".encode("cp1252"),
    "UTF-16 without its mark": "sub bob\r\n".encode("utf-16-le"),
    "PowerShell has appended": b"sub bob\n" + "sub eve\r\n".encode("utf-16-le"),
    "PowerShell has appended to a comment": b"# left" + "sub eve\r\n".encode("utf-16-le"),
    "joined with UTF-16": b"sub bob\n" + "sub eve\r\n".encode("utf-16"),
    "bash has appended to UTF-16": "sub bob\r\n".encode("utf-16") + b"sub eve\n",
    "cmd has appended what is valid UTF-16": "sub bob".encode("utf-16") + b"\r\nsub eve \r\n",
    "two lines in one": b"sub annsub bob\n",
    "two lines with colons in one": b"sub: annsub: bob\n",
    "two lines with quotes in one": b'sub "ann"sub "bob"\n',
    "two entries in one line": b"sub bob jti 3f2a\n",
    "cut within a letter": "sub Jö".encode()[:-1],
    "overwritten by a crash": bytes(8),
}


@pytest.mark.parametrize("raw", UNREADABLE.values(), ids=UNREADABLE)
def test_a_file_that_cannot_be_read_prevents_a_start_and_lifts_nothing(file, raw):
    file.write_text("sub ann\n")
    tokens = Tokens("planet", revoked_file=str(file))
    file.write_bytes(raw)
    assert ("UTF-8" in tokens.problems(2000)[0], revoked(tokens, "ann", 2)) == (True, True)
    with pytest.raises(ConfigError, match=r"line \d.*UTF-8"):
        Tokens("planet", revoked_file=str(file))


@pytest.mark.parametrize("cut", ["", "sub an", "sub ann", "sub ann\nsub bo"])
def test_a_file_that_ends_within_a_line_lifts_nothing_until_it_has_its_line_break(file, cut, caplog):
    file.write_text("sub ann\nsub bob\n")
    tokens = Tokens("planet", revoked_file=str(file))
    file.write_text(cut)
    assert "may be cut" in tokens.problems(2000)[0]
    assert (revoked(tokens, "ann", 2), revoked(tokens, "bob", 2)) == (True, True)
    file.write_text(f"{cut}\n")
    assert (tokens.problems(4000), revoked(tokens, "bob", 4)) == ([], False)
    assert (caplog.records[-1].event, "sub 'bob'" in caplog.messages[-1]) == ("RevocationsLifted", True)


def test_a_line_may_be_added_without_a_line_break(file):
    file.write_text("sub ann")
    tokens = Tokens("planet", revoked_file=str(file))
    file.write_text("sub ann\nsub bob")
    assert (tokens.problems(2000), revoked(tokens, "bob", 2)) == ([], True)


def test_an_error_never_lifts_a_revocation(file):
    file.write_text("sub a\n")
    tokens = Tokens("planet", revoked_file=str(file))
    file.write_text("sbu a\nsub b\n")
    assert (revoked(tokens, "a", 2), revoked(tokens, "b", 2)) == (True, True)
    file.unlink()
    assert "cannot read" in tokens.problems(4000)[0]
    assert revoked(tokens, "b", 4)
    file.write_text("sub b\n")
    assert (revoked(tokens, "a", 6), revoked(tokens, "b", 6), tokens.problems(6000)) == (False, True, [])


@pytest.mark.parametrize(
    "line",
    [
        "sub ann, bob",
        "jti 3f2a,9c0d",
        "sub ann (left in May)",
        "sub ann -- left",
        "sub ann\tleft",
        "sub $USER",
        "sub <ann>",
        "sub *",
        "jti null",
    ],
)
def test_a_line_that_probably_revokes_nobody_is_named_until_its_name_has_quotes(file, line):
    kind, name = line.split(" ", 1)
    file.write_text(f"sub a\n{line} # why\n")
    tokens = Tokens("planet", revoked_file=str(file))
    assert revoked(tokens, name, token_id=name)
    assert "one name in line 2 of" in tokens.problems(0)[0]
    file.write_text(f'{kind} "{name}"\nsub Ann Lee # left, at last (May)\nsub CN=Ann, O=Corp\nsub pubsub\nsub b,\n')
    assert (tokens.problems(2000), revoked(tokens, name, 2, token_id=name)) == ([], True)


def test_the_digest_changes_with_the_revocations_and_with_nothing_else(file):
    tokens, digests = Tokens("planet", revoked_file=str(file)), []
    for second, text in enumerate(("sub a\njti b\n", "jti b\nsub a\n", "sub a\n"), 1):
        file.write_text(text)
        digests.append(tokens.revocations_digest(second * 1000))
    assert digests[0] == digests[1] != digests[2]
    assert Tokens("planet", revoked_file=str(file)).revocations_digest(0) == digests[2]
