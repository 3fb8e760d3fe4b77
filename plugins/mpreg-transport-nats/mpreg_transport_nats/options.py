"""The options of `nats`."""

from typing import Annotated

from msgspec import Meta, Struct

File = Annotated[str, Meta(max_length=4096)]


class NatsOptions(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """NATS servers and credentials.

    - `servers`: the URLs of NATS servers of one cluster or supercluster. If there are several, list at least two. A
      user and a password may be in the URL. `tls://`, `ca_file` and `cert_file` each require TLS.
    - `token`: the token, for token authentication.
    - `credentials_file`: the `.creds` file of this node's user, if the servers use accounts.
    - `nkey_file`: the file with this node's nkey seed, for nkey authentication.
    - `ca_file`: the CA certificate that verifies the servers. By default, the system's CAs.
    - `cert_file`, `key_file`: this node's client certificate, and its private key.
    - `prefix`: the first token of all subjects. Allow each node to publish and subscribe below it.
    """

    servers: Annotated[tuple[str, ...], Meta(min_length=1, max_length=64)] = ("nats://127.0.0.1:4222",)
    token: Annotated[str, Meta(max_length=4096, extra={"secret": True})] = ""
    credentials_file: File = ""
    nkey_file: File = ""
    ca_file: File = ""
    cert_file: File = ""
    key_file: File = ""
    prefix: Annotated[str, Meta(pattern="^[A-Za-z0-9_-]+$", max_length=64)] = "mpreg"
