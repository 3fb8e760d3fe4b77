"""The security record is a CRDT, and random histories of rotations never leave a node without a shared secret."""

from functools import reduce
from itertools import product
from random import Random

import pytest

from mpreg_core import StorageError
from mpreg_node.config.load import read_config
from mpreg_node.config.model import NodeSection
from mpreg_node.security import keyring, secret_files
from mpreg_node.security.keyring import fingerprint, in_force
from mpreg_node.security.overlay import overlay
from mpreg_node.security.record import EMPTY, Issuer, Joined, Revocation, Roles, SecurityRecord


def rotated(ring, written, value, now_ms, overlap_ms=0):
    ring = keyring.add(ring, in_force(ring, written, now_ms), value, now_ms)
    return keyring.retire(keyring.use(ring, fingerprint(value)), fingerprint(value), now_ms, overlap_ms)


def random_change(rng, record):
    now_ms, ring, name = rng.randrange(1, 50), record.token_secrets, rng.choice("ab")  # the clocks disagree
    changes = [
        {"token_secrets": keyring.add(ring, in_force(ring, ["file"], now_ms), f"{rng.random()}", now_ms)},
        {"revoked": {f"sub {name}": Revocation(now_ms, rng.random() < 0.5)}},
        {"revoked_owners": {f"node {name}": now_ms}},
        {"roles": Roles(now_ms, name)},
        {"issuer": Issuer(now_ms, name, rng.choice(("", name)))},
        {"joined": {name: Joined(now_ms, "local", "eu", rng.choice("xy"))}},
    ]
    if pending := keyring.unfinished(ring):
        used = keyring.use(ring, new := fingerprint(pending.value))
        changes += [{"token_secrets": it} for it in (used, keyring.retire(used, new, now_ms, rng.choice((0, 9))))]
    return SecurityRecord(**rng.choice(changes))


def test_replicas_converge_and_an_erased_secret_never_returns():
    for seed in range(60):
        rng, replicas = Random(seed), [EMPTY] * 3
        for _ in range(40):
            at = rng.randrange(3)
            change = rng.choice(replicas) if rng.random() < 0.3 else random_change(rng, replicas[at])
            replicas[at] = replicas[at].merge(change)
        for a, b, c in product(replicas, repeat=3):
            assert a.merge(b).merge(c) == c.merge(a.merge(a)).merge(b) == a.merge(b.merge(c)), seed
        erased = {name for it in replicas for name, secret in it.token_secrets.items() if not secret.value}
        secrets = in_force(reduce(SecurityRecord.merge, replicas).token_secrets, ["file"], 10_000)
        assert secrets, seed
        assert erased.isdisjoint(map(fingerprint, secrets)), seed


def test_nodes_that_are_one_step_apart_understand_each_other():
    added = keyring.add({}, ["old"], "new", 5)
    used = keyring.use(added, fingerprint("new"))
    rings = {}, added, used, keyring.retire(used, fingerprint("new"), 5, 0)
    assert [in_force(it, ["old"], 0) for it in rings] == [("old",), ("old", "new"), ("new", "old"), ("new",)]
    assert [keyring.unfinished(it) is not None for it in rings] == [False, True, True, False]


def test_a_second_rotation_does_not_extend_the_overlap_of_the_first():
    ring = rotated(rotated({}, ["a"], "b", 100, 50), ["a"], "c", 120, 50)
    assert [in_force(ring, ["a"], now_ms) for now_ms in (149, 150, 170)] == [("c", "b", "a"), ("c", "b"), ("c",)]


@pytest.mark.parametrize(
    ("written", "expected"), [("a", "b"), ("b", "b"), ("bc", "bc"), ("cb", "cb"), ("c", "c"), ("ca", "c"), ("", "")]
)
def test_files_can_rotate_after_a_command_but_cannot_bring_back_a_retired_key(written, expected):
    assert "".join(in_force(rotated({}, ["a"], "b", 5), list(written), 9)) == expected


def test_a_command_after_a_rotation_by_files_accepts_only_their_key():
    ring = keyring.add(rotated({}, ["a"], "b", 5), ["c"], "d", 1)
    assert in_force(ring, ["c"], 9) == ("c", "d")


def test_roles_that_a_node_cannot_have_are_a_warning():
    written, _ = read_config(data={}, env={})
    config = overlay(written, SecurityRecord(roles=Roles(1, '{"roles": {"blog": {"call": ["a"]}}}')), 0)
    assert config.security == written.security
    assert "roles are not in force" in str(config.warnings[-1])


def test_the_file_is_private_and_damage_names_its_remedy(tmp_path):
    node, record = NodeSection(id="a", data_dir=str(tmp_path)), SecurityRecord(rotated({}, ["old"], "hidden", 5))
    secret_files.store(node, "record", record)
    assert secret_files.load(node, "record", SecurityRecord) == record
    assert "hidden" not in repr(record)
    file = tmp_path / "security/a.record.json"
    assert file.stat().st_mode & 0o777 == 0o600
    file.write_text("{")
    with pytest.raises(StorageError, match="remove it; another node then sends its copy"):
        secret_files.load(node, "record", SecurityRecord)
