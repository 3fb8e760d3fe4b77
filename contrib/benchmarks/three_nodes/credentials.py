"""The CA, keys and certificates of `mpreg init`. The peers get their certificates from the same CA."""

from collections.abc import Mapping
from pathlib import Path
from ssl import SSLContext

from mpreg_cli.operate.init import output
from mpreg_cli.operate.init.layout import Machine
from mpreg_cli.operate.security.ca_defaults import CA, CA_CERT, CERT_DAYS, CONFIG
from mpreg_cli.operate.security.issuance import issue_files, signing_authority
from mpreg_cli.operate.security.revocation import REVOKED
from mpreg_client import tls_context
from mpreg_core.api.identity import client_uri

FEDERATION = "mpreg"


class Credentials:
    """A new CA in `folder`, and one operator's certificate for clients, which is also valid for servers on `hosts`."""

    def __init__(self, folder: Path, *hosts: str) -> None:
        self._folder, ca = folder, folder / CA
        output.write_ca(folder, FEDERATION)
        self._authority = signing_authority(ca, CERT_DAYS)
        self.ca, self.revoked = ca / CA_CERT, ca / REVOKED
        self.cert, self.key = folder / "bench.pem", folder / "bench.key"
        issue_files(self._authority, ca, client_uri(FEDERATION, "bench", "operator"), hosts, CERT_DAYS, self.cert)

    @property
    def files(self) -> tuple[str, ...]:
        """The arguments of `tls_context` for a client."""
        return str(self.ca), str(self.cert), str(self.key), str(self.revoked)

    def context(self) -> SSLContext:
        """A client's context for mutual TLS."""
        return tls_context(*self.files)

    def write_node(self, node: str, host: str, region: str, config: Mapping[str, object]) -> Path:
        """Write a node's directory as `mpreg init` does, and return the path of its configuration."""
        secured = {
            "security": output.read_security(self._folder),
            "plugins": {"options": {"admin-http": {"tls": True}}},
        }
        output.write_machine(self._folder, self._authority, Machine(node, host, region, ""), {**config, **secured})
        return self._folder / node / CONFIG
