"""A federation's certificates, written once a session: `files.node("hub")`, `files.client("bill", "viewer")`."""

from datetime import UTC, datetime, timedelta

import pytest
from cryptography import x509

from mpreg_cli.operate.security.authority import write
from mpreg_cli.operate.security.revocation import note, revoke, write_revoked
from mpreg_core.api.identity import client_uri, node_uri
from mpreg_node.security.authority import create_authority, issue


class Files:
    """PEM files of one authority below a folder."""

    def __init__(self, folder, federation="mpreg", age_days=0):
        self.folder, self.federation = folder, federation
        folder.mkdir()
        self._now = datetime.now(UTC)
        self._authority = create_authority(federation, self._now - timedelta(days=age_days), 30)
        self.ca = str(folder / "ca.pem")
        write(self._authority.certificate, self._authority.key, folder / "ca.pem", folder / "ca.key")

    def named(self, file, uri, days=30, age_days=0):
        """Certificate and key for a name. HTTPS finds it on this machine."""
        cert, key = self.folder / f"{file}.pem", self.folder / f"{file}.key"
        if not cert.exists():
            issued = self._now - timedelta(days=age_days)
            write(*issue(self._authority, uri, issued, days, ["localhost", "127.0.0.1"]), cert, key)
        return str(cert), str(key)

    def node(self, node="hub"):
        return self.named(node, node_uri(self.federation, node))

    def renewed(self, node="hub"):
        """Another certificate and key of a node."""
        return self.named(f"renewed-{node}", node_uri(self.federation, node))

    def expired(self, node="hub"):
        """The certificate of a node, of forty days ago and good for thirty."""
        cert, key = self.folder / f"expired-{node}.pem", self.folder / f"expired-{node}.key"
        if not cert.exists():
            uri = node_uri(self.federation, node)
            write(*issue(self._authority, uri, self._now - timedelta(days=40), 30), cert, key)
        return str(cert), str(key)

    def early(self, node="hub"):
        """The certificate of a node that is good from tomorrow on."""
        cert, key = self.folder / f"early-{node}.pem", self.folder / f"early-{node}.key"
        if not cert.exists():
            write(*issue(self._authority, node_uri(self.federation, node), self._now + timedelta(days=1), 9), cert, key)
        return str(cert), str(key)

    def client(self, name, role):
        return self.named(f"{name}-{role}", client_uri(self.federation, name, role))

    def revoked(self, folder, *nodes):
        """A list with the certificates of these nodes, in a folder; gives its path."""
        write_revoked(self._authority, folder, [], self._now)
        for node in nodes:
            with open(self.node(node)[0], "rb") as file:
                note(folder, x509.load_pem_x509_certificate(file.read()))
            revoke(self._authority, folder, node_uri(self.federation, node), self._now)
        return str(folder / "revoked.pem")

    def security(self, node="hub", **more):
        """The section `security` of a node."""
        cert, key = self.node(node)
        return {"tls_enabled": True, "cert_file": cert, "key_file": key, "ca_file": self.ca, **more}


@pytest.fixture(scope="session")
def files(tmp_path_factory):
    return Files(tmp_path_factory.mktemp("tls") / "ours")


@pytest.fixture(scope="session")
def others(tmp_path_factory):
    """Another authority that uses the same names."""
    return Files(tmp_path_factory.mktemp("tls") / "others")
