"""Replicated security changes and renewals between real nodes. `integration/test_a_year.py` has the commands."""

import base64
import json
import os
import shutil
import ssl
import time
from contextlib import AsyncExitStack, suppress
from datetime import UTC, datetime, timedelta
from functools import partial

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from joserfc import jwt
from joserfc.jwk import ECKey
from real_nodes import lasting_ports, port_of, until

from mpreg_cli.operate.security.authority import renew, write
from mpreg_cli.operate.security.issuance import ensure_issuer, signing_authority, write_authority
from mpreg_cli.operate.security.keys import new_key
from mpreg_cli.operate.security.revocation import check_good, note, revoke, write_revoked
from mpreg_client import Client, tls_context
from mpreg_client.wire.services import SECURITY_TUNNEL
from mpreg_core import (
    ANYBODY,
    ConfigError,
    ConflictError,
    ForbiddenError,
    Identity,
    InvalidInputError,
    MpregError,
    NotFoundError,
    PayloadTooLargeError,
    StorageError,
    UnauthenticatedError,
    client_uri,
    node_uri,
)
from mpreg_node import certificates_of, tokens_of
from mpreg_node.api.security import changes, service
from mpreg_node.api.security.messages import Renew
from mpreg_node.config.model import AuthorizationSection, RoleSection
from mpreg_node.security.authority import Authority, certificate_pem, issue, lifetime_days, next_serial, renewed
from mpreg_node.security.keyring import fingerprint

pytestmark = [pytest.mark.anyio, pytest.mark.slow, pytest.mark.timeout(90)]

KEY, SECRET = new_key(), new_key()
TIERS = {"g": "global", "r": "regional", "l": "local"}


def rewritten(certificate, ca, subject, change=lambda value: value):
    builder = x509.CertificateBuilder(
        certificate.issuer, subject, certificate.public_key(), certificate.serial_number,
        certificate.not_valid_before_utc, certificate.not_valid_after_utc,
    )  # fmt: skip
    for it in certificate.extensions:
        builder = builder.add_extension(
            change(it.value), it.critical or (not subject and isinstance(it.value, x509.SubjectAlternativeName))
        )
    return builder.sign(ca.key, hashes.SHA256())


class Tree(AsyncExitStack):
    """The hubs `g`, `r` and `l`, each below the one before. Their certificates are due, but there is no issuer yet."""

    def __init__(self, node, folder):
        super().__init__()
        self._node, self.folder, self.hubs, self.api = node, folder, {}, {}
        self._ports = {name: lasting_ports() for name in TIERS}
        write_authority(folder, "mpreg", 3650)
        self.ca, self.has_tls = signing_authority(folder, 0), True
        for name, tier in TIERS.items():
            self.certify(name, node_uri("mpreg", name, tier), age_days=61)

    def certify(self, name, uri, age_days=0):
        files = self.folder / f"{name}.pem", self.folder / f"{name}.key"
        write(
            *issue(self.ca, uri, datetime.now(UTC) - timedelta(days=age_days), 90), *files, partial(note, self.folder)
        )
        return [str(it) for it in files]

    def chain(self, name):
        return x509.load_pem_x509_certificates((self.folder / f"{name}.pem").read_bytes())

    def hub(self, name, durable=True, **more):
        security = {"gossip_keys": [KEY], "authentication": {"secret_key": SECRET}}
        if self.has_tls:
            names = {
                "cert_file": f"{name}.pem",
                "key_file": f"{name}.key",
                "ca_file": "ca.pem",
                "crl_file": "revoked.pem",
            }
            security |= {"tls_enabled": True} | {key: str(self.folder / it) for key, it in names.items()}
        above = self.hubs.get({"r": "g", "l": "r"}.get(name))
        self.hubs[name] = self._node(
            name, TIERS[name], "eu", above, durable, security=security | more, network=self._ports[name]
        )
        return self.hubs[name]

    async def start(self, *names, **more):
        for name in names:
            api = self.api[name] = await self.enter_async_context(self.hub(name, **more))
            await until(lambda api=api: api.ready() and not api.feature("security").lacks_revocations)

    async def come_and_go(self, name):
        async with self.hub(name) as api:
            await until(api.ready)

    def changes(self, name="g"):
        return self.api[name].feature("security").changes

    def security(self, name):
        return self.api[name].plan.config.security

    async def rotate(self, ring, overlap_s=0):
        secret = await self.changes().begin_rotation(ring)
        return secret, await self.changes().finish_rotation(ring, fingerprint(secret), overlap_s)

    async def enable_renewal(self):
        return await self.changes().set_issuer(ensure_issuer(self.folder).read_text())

    def token(self, subject="ann", role="operator"):
        return tokens_of(self.api["g"].plan.config).issue(subject, role, int(time.time()), 600)

    def accepts(self, name, token):
        try:
            return bool(self.api[name].plan.authenticator.identify(token, int(time.time() * 1000)))
        except UnauthenticatedError, ForbiddenError:
            return False


@pytest.fixture
def tree(node, tmp_path, monkeypatch):
    monkeypatch.setattr(changes, "PAUSE_S", 0.2)
    monkeypatch.setattr(service, "REVIEW_S", 0.1)
    return Tree(node, tmp_path)


def states(progress):
    return " ".join(it.state for it in sorted(progress.nodes, key=lambda it: "grl".index(it.node)))


async def test_a_hub_that_was_away_learns_each_change_as_it_rejoins(tree):
    async with tree:
        await tree.start("g", "r")
        await tree.come_and_go("l")
        old = tree.token("bob")
        key, progress = await tree.rotate("gossip_keys")
        assert (states(progress), progress.finished) == ("followed followed away", True)
        await tree.rotate("token_secrets")
        await tree.changes("r").revoke_tokens("sub ann")
        await tree.changes().set_roles(AuthorizationSection(roles={"blog": RoleSection(call=("a",))}), ANYBODY)
        await tree.start("l")
        await until(lambda: tree.security("l").gossip_keys == (key,))
        assert [tree.accepts("l", it) for it in (old, tree.token(), tree.token("bob", "blog"))] == [False, False, True]
        assert (
            states(await tree.changes("l").revoke_tokens("sub ann", is_revoked=False)) == "followed followed followed"
        )
        assert tree.accepts("g", tree.token())
    async with tree.hub("l") as alone:
        assert alone.plan.config.security.gossip_keys == (key,)


async def test_without_certificates_a_key_rotation_waits_for_a_hub_and_resumes(tree):
    tree.has_tls = False
    async with tree:
        await tree.start("g", "r")
        await tree.come_and_go("l")
        key, progress = await tree.rotate("gossip_keys")
        assert (progress.finished, tree.security("r").gossip_keys) == (False, (KEY, key))
        assert (await tree.changes("r").status()).rotating == ["gossip_keys"]
        await tree.start("l")
        again, progress = await tree.rotate("gossip_keys")
        assert (again, progress.finished, tree.security("l").gossip_keys) == (key, True, (key,))


async def test_a_key_is_not_retired_if_a_node_would_need_it_after_a_restart(tree):
    tree.has_tls = False
    async with tree:
        await tree.start("g")
        await tree.start("r", durable=False)
        _, progress = await tree.rotate("gossip_keys")
        assert (progress.finished, "no node.data_dir" in progress.nodes[1].detail) == (False, True)
        with pytest.raises(InvalidInputError, match="would forget this"):
            await tree.changes("r").revoke_tokens("sub ann")


async def test_old_tokens_last_for_the_overlap_also_at_a_node_without_keys(tree, monkeypatch):
    tree.has_tls = False
    async with tree:
        await tree.start("g", gossip_keys=[])
        old = tree.token()
        await tree.rotate("token_secrets", 3600)
        assert tree.accepts("g", old)
        await tree.rotate("token_secrets", 0.3)
        await until(lambda: not tree.accepts("g", old))
        assert tree.accepts("g", tree.token())


async def test_a_hub_without_a_disk_takes_no_token_until_it_knows_the_revocations(tree):
    async with tree:
        async with tree.hub("g") as tree.api["g"]:
            await tree.changes().revoke_tokens("sub ann")
            tokens = tree.token("ann"), tree.token("bob")
        diskless = await tree.enter_async_context(tree.hub("r", durable=False))
        for token in tokens:
            with pytest.raises(MpregError, match="has no stored revocations"):
                await Client(port_of(tree.hubs["r"]), token=token, connect_timeout=0.5).__aenter__()
        await tree.start("g")
        await until(lambda: not diskless.feature("security").lacks_revocations, 30)
        with pytest.raises(UnauthenticatedError, match="revoked"):
            await Client(port_of(tree.hubs["r"]), token=tokens[0]).__aenter__()
        await tree.enter_async_context(Client(port_of(tree.hubs["r"]), token=tokens[1]))


@pytest.mark.parametrize(("tier", "lower"), [("global", "regional"), ("regional", "local"), ("local", "cluster")])
@pytest.mark.parametrize("key", ["peers", "seeds", "all seeds"])
async def test_a_new_federation_whose_nodes_share_one_file_takes_tokens(node, tier, lower, key):
    ports = {name: lasting_ports() for name in ("top", "below")}
    peers = {name: {"host": "127.0.0.1", **own} for name, own in ports.items()}
    seeds = [f"127.0.0.1:{own['membership_port']}" for own in ports.values()]
    shared = {"peers": peers} if key == "peers" else {"seeds": seeds if key == "all seeds" else seeds[:1]}
    sections = {"federation": shared, "security": {"authentication": {"secret_key": SECRET}}}
    top = node("top", tier, "eu", network=ports["top"], **sections)
    async with top as first, node("below", lower, "eu", top, network=ports["below"], **sections) as second:
        await until(lambda: not any(it.feature("security").lacks_revocations for it in (first, second)))


@pytest.mark.parametrize(("left", "is_revoked"), [("", True), ("sub bob\nsub an", True), ("sub bob\n", False)])
async def test_a_file_that_was_cut_before_a_restart_lifts_no_revocation(tree, left, is_revoked):
    (file := tree.folder / "revoked.txt").write_text("sub bob\nsub ann\n")
    authentication = {"secret_key": SECRET, "revoked_file": str(file)}
    async with tree.hub("g", authentication=authentication):
        file.write_text(left)
    async with tree.hub("g", authentication=authentication) as tree.api["g"]:
        assert tree.accepts("g", tree.token("ann")) != is_revoked
    if is_revoked:
        with pytest.raises(ConfigError, match="a node without a data directory cannot tell"):
            await tree.hub("g", durable=False, authentication=authentication).__aenter__()


async def test_a_revocation_in_one_file_counts_there_and_shows_as_a_difference(tree, monkeypatch):
    monkeypatch.setattr("mpreg_node.features.operations.checkups.ROUND_NS", 500_000_000)
    async with tree:
        await tree.start("g", "r")
        await tree.start("l", authentication={"secret_key": SECRET, "revoked": ["sub bob"]})
        await tree.changes().revoke_tokens("sub ann")
        assert [tree.accepts(hub, tree.token(who)) for hub in "gl" for who in ("ann", "bob")] == [
            False,
            True,
            False,
            False,
        ]
        assert states(await tree.changes("l").status()) == "followed followed behind"
        await until(lambda: "l and r have different revoked tokens" in [it.what for it in tree.api["g"].findings()], 30)


async def test_a_revocation_counts_at_a_node_that_cannot_write(tree, monkeypatch):
    def refuse(*_):
        raise StorageError("the disk is read-only")

    async with tree:
        await tree.start("g")
        monkeypatch.setattr("mpreg_node.plan.JournalWriter.check", refuse)
        monkeypatch.setattr("mpreg_node.security.secret_files.store", refuse)
        with suppress(MpregError):
            await tree.changes().revoke_tokens("sub ann")
        await until(lambda: not tree.accepts("g", tree.token("ann")))
        assert "a restart would lose" in str(await tree.changes().status())


@pytest.mark.parametrize("file", ["g.key", "revoked.pem"])
async def test_a_revocation_counts_at_a_node_whose_certificate_files_are_broken(tree, file):
    async with tree:
        await tree.start("g")
        (tree.folder / file).write_text("")
        await tree.changes().revoke_tokens("sub ann")
        assert (tree.accepts("g", tree.token("ann")), tree.accepts("g", tree.token("bob"))) == (False, True)


async def test_gossip_keys_rotate_at_a_node_whose_certificate_files_are_broken(tree):
    async with tree:
        await tree.start("g")
        (tree.folder / "g.key").write_text("")
        key, progress = await tree.rotate("gossip_keys")
        assert (progress.finished, tree.security("g").gossip_keys) == (True, (key,))


@pytest.mark.parametrize("broken", ["keys_file", "revoked_file"])
async def test_revocations_and_secrets_change_at_a_node_whose_token_files_are_broken(tree, broken):
    key, files = ECKey.generate_key(auto_kid=True), {it: tree.folder / it for it in ("keys_file", "revoked_file")}
    files["keys_file"].write_text(json.dumps({"keys": [key.as_dict(private=False)]}))
    files["revoked_file"].write_text("sub eve\n")
    claims = {"iss": "mpreg-federation", "aud": "mpreg", "sub": "joe", "role": "viewer", "exp": int(time.time()) + 600}
    async with tree:
        authentication = {"secret_key": SECRET} | {name: str(it) for name, it in files.items()}
        await tree.start("g", authentication=authentication, authorization={"viewer_roles": ["viewer"]})
        tokens = {name: tree.token(name) for name in ("ann", "bob", "eve")}
        tokens["joe"] = jwt.encode({"alg": "ES256", "kid": key.kid}, claims, key)

        def accepted():
            return [name for name, token in tokens.items() if tree.accepts("g", token)]

        files[broken].write_text("{")
        await tree.changes().revoke_tokens("sub ann")
        assert accepted() == ["bob", "joe"]
        await tree.rotate("token_secrets")
        assert accepted() == ["joe"]
        assert str(files[broken]) in str(tree.api["g"].plan.authenticator.problems(int(time.time() * 1000)))


async def test_a_change_reads_a_list_of_revocations_with_a_doubtful_line_anew(tree):
    (file := tree.folder / "revoked_file").write_text("sub ann\n")
    async with tree:
        await tree.start("g", authentication={"secret_key": SECRET, "revoked_file": str(file)})
        file.write_text("sub Doe, John\n")
        await tree.changes().revoke_tokens("sub bob")
        assert (tree.accepts("g", tree.token("ann")), tree.accepts("g", tree.token("bob"))) == (True, False)


async def test_no_secret_passes_through_a_kernel_or_into_a_journal_or_a_log(tree, caplog, monkeypatch):
    from mpreg_node.features.node_core import NodeCore

    seen, on_frames = [], NodeCore.on_frames
    monkeypatch.setattr(NodeCore, "on_frames", lambda *given: seen.extend(given[4]) or on_frames(*given))
    caplog.set_level("DEBUG")
    async with tree:
        await tree.start(*TIERS)
        await tree.enable_renewal()
        secrets = [(await tree.rotate(ring))[0] for ring in ("gossip_keys", "token_secrets")]
        issuer_key = ensure_issuer(tree.folder).read_text().splitlines()[-3]
    files = {it.name: it.read_bytes() for it in (tree.folder / "data/security").iterdir()}
    assert [name for name, data in files.items() if issuer_key.encode() in data] == ["g.record.json"]
    shutil.rmtree(tree.folder / "data/security")
    rest = b"".join(
        [*seen, caplog.text.encode(), *(it.read_bytes() for it in (tree.folder / "data").rglob("*") if it.is_file())]
    )
    assert SECURITY_TUNNEL.encode() in rest
    assert not [it for it in (*secrets, issuer_key) if it.encode() in rest or base64.b64decode(it) in rest]


async def test_a_renewal_keeps_name_key_and_lifetime_and_the_offline_ca_still_controls_it(tree):
    (before,) = tree.chain("l")
    with (tree.folder / "l.pem").open("ab") as both:
        both.write((tree.folder / "l.key").read_bytes())
    async with tree:
        await tree.start("g", "r")
        await tree.start("l", key_file=str(tree.folder / "l.pem"))
        await tree.enable_renewal()
        await until(lambda: all(len(it.plan.tls.own["chain"]) == 3 for it in tree.api.values()))
        after = tree.chain("l")[0]
        assert (after.public_key(), lifetime_days(after)) == (before.public_key(), 90)
        assert after.not_valid_after_utc > before.not_valid_after_utc
        renew(tree.ca, tree.folder / "r.pem", datetime.now(UTC), 90)
        connect = partial(Client, port_of(tree.hubs["l"]), token=tree.token(), connect_timeout=1)
        tls = partial(tls_context, str(tree.folder / "ca.pem"), crl_file=str(tree.folder / "revoked.pem"))
        async with connect(tls=tls()) as client:
            with pytest.raises(ForbiddenError, match="only nodes"):
                await client.request(SECURITY_TUNNEL, b"hello")
        revoke(tree.ca, tree.folder, node_uri("mpreg", "l"), datetime.now(UTC))
        with pytest.raises(MpregError, match="revoked"):
            await connect(tls=tls()).__aenter__()
        standard = ssl.create_default_context(cafile=tree.folder / "ca.pem")
        standard.load_verify_locations(tree.folder / "revoked.pem")
        standard.check_hostname, standard.verify_flags = False, ssl.VERIFY_CRL_CHECK_CHAIN
        with pytest.raises(MpregError, match="revoked"):
            await connect(tls=standard).__aenter__()
        async with Client(port_of(tree.hubs["g"]), token=tree.token(), tls=standard):
            pass
    with pytest.raises(ConfigError, match="revoked"):
        certificates_of(tree.api["l"].plan.config)
    with pytest.raises(ConfigError, match="revoked"):
        check_good(tree.folder, tree.folder / "l.pem")


def test_a_list_has_the_serial_number_of_each_renewal_and_ten_years_use_none_twice(tree):
    ensure_issuer(tree.folder)
    assert revoke(tree.ca, tree.folder, node_uri("mpreg", "l"), datetime.now(UTC)) == 1
    listed = {it.serial_number for it in x509.load_pem_x509_crl((tree.folder / "revoked.pem").read_bytes())}
    (certificate,), serials = tree.chain("l"), []
    for _ in range(150):
        serials.append(certificate.serial_number)
        certificate = renewed(tree.ca, certificate, datetime.now(UTC), 90, next_serial(certificate))
    assert ({*serials}, len({*serials[:62]})) == (listed, 62)


async def test_the_certificates_of_0_3_are_renewed_and_those_of_other_tools_are_not(tree):
    def no_ca_below(value):
        return x509.BasicConstraints(True, 0) if isinstance(value, x509.BasicConstraints) else value

    root = certificate_pem(rewritten(tree.ca.certificate, tree.ca, tree.ca.certificate.subject, no_ca_below))
    for name in ("ca.pem", "old-ca.pem"):
        (tree.folder / name).write_bytes(root)
    for name, subject in {"g": "", "r": "CN=vault"}.items():
        pem = certificate_pem(rewritten(tree.chain(name)[0], tree.ca, x509.Name.from_rfc4514_string(subject)))
        (tree.folder / f"{name}.pem").write_bytes(pem)
    async with tree:
        await tree.start("g", "r", ca_file=str(tree.folder / "old-ca.pem"))
        await tree.enable_renewal()
        await until(lambda: len(tree.api["g"].plan.tls.own["chain"]) == 3)
        with pytest.raises(ForbiddenError, match="another CA must renew"):
            await tree.api["r"].feature("security")._tunnel.call("g", lambda _: Renew(), str)
        assert tree.api["r"].health().checks["credentials"].status == "healthy"
    assert tree.chain("ca")[0].extensions.get_extension_for_class(x509.BasicConstraints).value.path_length == 1


async def test_an_obstacle_to_renewal_is_reported_only_until_it_is_removed(tree, monkeypatch):
    def reasons():
        check = tree.api["g"].health().checks.get("credentials")
        return check.details.get("reasons") if check else None

    access = os.access
    monkeypatch.setattr(os, "access", lambda path, mode, **how: path != tree.folder and access(path, mode, **how))
    async with tree:
        await tree.start("g")
        await tree.enable_renewal()
        await until(reasons)
        assert reasons() == [f"the certificate cannot be renewed: let the node's user write to {tree.folder}"]
        monkeypatch.setattr(os, "access", access)
        await until(lambda: not reasons())


async def test_a_revoked_node_gets_neither_a_certificate_nor_a_new_secret(tree):
    async with tree:
        await tree.start("g", "r")
        await tree.enable_renewal()
        await until(lambda: len(tree.api["r"].plan.tls.own["chain"]) == 3)
        known = await tree.changes().begin_rotation("gossip_keys")
        assert "still runs" in (await tree.changes().revoke_node("r")).nodes[-1].detail
        with pytest.raises(MpregError):
            await tree.api["r"].feature("security")._tunnel.call("g", lambda _: Renew(), str)
        key, progress = await tree.rotate("gossip_keys")
        assert (progress.finished, tree.security("g").gossip_keys) == (True, (key,))
        assert key not in (known, *tree.security("r").gossip_keys)
        for hub in tree.hubs.values():
            hub.grace_s = 0


async def test_the_nodes_below_a_revoked_hub_are_not_forgotten(tree):
    async with tree:
        await tree.start(*TIERS)
        await until(lambda: "l" in tree.api["g"]._state.known_nodes()[0])
        with pytest.raises(ConflictError, match="stop it or cut it off first"):
            await tree.changes().revoke_node("r")
        await tree.changes().revoke_node("r", force=True)
        assert [(it.node, it.state) for it in (await tree.changes().revoke_tokens("sub ann")).nodes] == [
            ("g", "followed"),
            ("l", "away"),
        ]
        for hub in tree.hubs.values():
            hub.grace_s = 0


async def test_a_client_is_admitted_again_with_a_certificate_from_after_its_revocation(tree):
    def connect(files):
        return Client(port_of(tree.hubs["g"]), tls=tls_context(str(tree.folder / "ca.pem"), *files), connect_timeout=1)

    async with tree:
        await tree.start("g")
        old = tree.certify("old", client_uri("mpreg", "bill", "operator"))
        await tree.changes().revoke_client("bill")
        with pytest.raises(MpregError):
            await connect(old).__aenter__()
        async with connect(tree.certify("new", client_uri("mpreg", "bill", "operator"))) as client:
            assert (await client.request("mpreg.echo", 1)).payload == 1


async def test_a_client_refuses_a_revocation_list_that_another_key_has_signed(tree):
    async with tree:
        await tree.start("g")
        (forged := tree.folder / "forged").mkdir()
        write_revoked(
            Authority(tree.ca.certificate, ec.generate_private_key(ec.SECP256R1())), forged, [], datetime.now(UTC)
        )
        tls = tls_context(str(tree.folder / "ca.pem"), crl_file=str(forged / "revoked.pem"))
        with pytest.raises(MpregError, match="signature failure"):
            await Client(port_of(tree.hubs["g"]), token=tree.token(), tls=tls, connect_timeout=1).__aenter__()


async def test_a_change_that_would_do_harm_is_refused(tree):
    async with tree:
        await tree.start("g")
        it, boss = tree.changes(), Identity("ann", "admin", claimed=("boss",), is_token=True)
        root = (tree.folder / "ca.pem").read_text() + (tree.folder / "ca.key").read_text()
        for error, text, change in (
            (ConflictError, "cannot revoke itself", partial(it.revoke_node, "g")),
            (NotFoundError, "no hub knows", partial(it.revoke_node, "typo")),
            (ConflictError, "no admin any more", partial(it.set_roles, AuthorizationSection(), boss)),
            (ConfigError, "keep that one offline", partial(it.set_issuer, root)),
            (PayloadTooLargeError, "use files", partial(it.revoke_tokens, "jti " + "x" * 200_000)),
            (ConflictError, "begin again", partial(it.finish_rotation, "gossip_keys", "unknown", 0)),
        ):
            with pytest.raises(error, match=text):
                await change()
    assert not (tree.folder / "data/security").exists()
