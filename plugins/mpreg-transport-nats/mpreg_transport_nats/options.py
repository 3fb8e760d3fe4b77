"""The options of `nats`."""

from typing import Annotated

from msgspec import Meta, Struct

File = Annotated[str, Meta(max_length=4096)]


class NatsOptions(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Where the servers are, and how they know this node.

    - `servers`: the URLs of NATS servers of one cluster or supercluster. If there are several, name at least two. A
      user and a password may be in the URL. `tls://` asks for TLS.
    - `token`: if the servers ask for a token.
    - `credentials_file`: if the servers use accounts: the file `.creds` of this node's user.
    - `nkey_file`: if the servers know this node by an nkey: the file with its seed.
    - `ca_file`: the certificate of the authority that signs those of the servers. By default, the system's count.
    - `cert_file`, `key_file`: a certificate of this node's own for the servers, and its private key.
    - `prefix`: the first word of all subjects. Allow each node to publish and subscribe below it.
    """

    servers: Annotated[tuple[str, ...], Meta(min_length=1, max_length=64)] = ("nats://127.0.0.1:4222",)
    token: Annotated[str, Meta(max_length=4096, extra={"secret": True})] = ""
    credentials_file: File = ""
    nkey_file: File = ""
    ca_file: File = ""
    cert_file: File = ""
    key_file: File = ""
    prefix: Annotated[str, Meta(pattern="^[A-Za-z0-9_-]+$", max_length=64)] = "mpreg"
