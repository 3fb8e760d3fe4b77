"""Which callers of an HTTP port may do without TLS. One port takes both kinds of connection."""

from dataclasses import dataclass
from typing import Self

from mpreg_admin_http.options import AdminHttpOptions
from mpreg_core import ServiceContext, Tls
from mpreg_core.names import is_loopback
from mpreg_node.access.plaintext import plaintext_refusal


@dataclass(frozen=True, slots=True)
class Encryption:
    """`tls` is for the connections that begin with a handshake. If it `is_required`, other machines must use it."""

    tls: Tls | None = None
    is_required: bool = False

    @classmethod
    def of(cls, context: ServiceContext, options: AdminHttpOptions) -> Self:
        """Return the rule of a node. No caller can verify a certificate that is derived from a gossip key."""
        has_certificate = context.tls is not None and context.config["security"]["tls_enabled"]
        return cls(context.tls if has_certificate else None, options.tls or not context.takes_plain_callers)

    def refusal(self, host: str) -> str:
        """Return why a plain connection from an address is refused, or an empty text."""
        return plaintext_refusal(has_tls=self.tls is not None) if self.is_required and not is_loopback(host) else ""
