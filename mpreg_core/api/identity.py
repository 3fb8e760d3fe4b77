"""Identities and roles of callers, and their encoding in certificates.

A certificate names its owner in one URI (a SPIFFE id with the federation as trust domain), never in its common name. It
is `spiffe://FEDERATION/node/ID/TIER` for a node, and `spiffe://FEDERATION/client/NAME/ROLE` for a client. Without TIER,
the node may be of any tier.
"""

import ssl
from collections.abc import Mapping
from typing import Literal, get_args

from msgspec import Struct

from mpreg_core.errors import ForbiddenError
from mpreg_core.names import TIERS, is_id

SCHEME = "spiffe"

CERTIFICATE_EXPIRED = "its certificate has expired"
"""The `detail` with which a transport reports a peer whose certificate has expired."""

WARNING_S_MAX = 14 * 86_400
WARNING_SHARE = 1 / 6
"""A credential's renewal is overdue if less than both is left of its life. It is due when a third is left."""


def warning_s(life_s: float, at_most_s: float = WARNING_S_MAX) -> float:
    """Return how long before its end a credential counts as overdue."""
    return min(at_most_s, WARNING_SHARE * life_s)


def overdue_ms(begins_s: float, ends_s: float) -> int:
    """Return `Identity.overdue_ms`. Programs renew a short-lived credential by themselves, often at its very end."""
    return round((ends_s - warning_s(ends_s - begins_s)) * 1000) if ends_s - begins_s > WARNING_S_MAX else 0


def node_uri(federation: str, node: str, tier: str = "") -> str:
    """The URI that names a node in its certificate. Without `tier`, the certificate is good for all tiers."""
    return f"{SCHEME}://{federation}/node/{node}{'/' if tier else ''}{tier}"


def client_uri(federation: str, name: str, role: str) -> str:
    """The URI that names a client in its certificate."""
    return f"{SCHEME}://{federation}/client/{name}/{role}"


Role = Literal["viewer", "operator", "admin"]
"""`viewer` reads and subscribes, `operator` also writes, calls, serves and publishes, `admin` also stops nodes."""

ROLES: tuple[Role, ...] = get_args(Role)
"""The built-in roles, the weakest first: each may do what those before it may."""


class Principal(Struct, frozen=True, array_like=True, gc=False):
    """A caller as the first node verified it, by its token or certificate.

    `roles` has its built-in role, if any, and then its roles of `security.authorization.roles`.
    """

    subject: str
    roles: tuple[str, ...] = ()


class Identity(Struct, frozen=True):
    """An authenticated caller. `expires_ms` is when its token or certificate ends, in Unix milliseconds; 0: never.

    `is_node`: its certificate is that of a node of the federation, and `tier` the only tier that it is good for; empty:
    all. `token_id`: the `jti` of its token.

    `role` is its built-in role, or `none` if it has only roles with grants. `claimed` are the role names in its
    credential, known here or not. If that `is_token`, they also decide its built-in role after a reload.
    `secret_id` stands for the node's secret that verified its token, if one did.
    From `overdue_ms` on, `mpreg doctor` warns that a caller's credential expires; 0: never.
    """

    subject: str
    role: Literal[Role, "none"]
    expires_ms: int = 0
    is_node: bool = False
    token_id: str = ""
    tier: str = ""
    claimed: tuple[str, ...] = ()
    is_token: bool = False
    secret_id: str = ""
    overdue_ms: int = 0

    @property
    def node(self) -> str:
        """The id of the node, or nothing if this is a client."""
        return self.subject.removeprefix("node ") if self.is_node else ""

    def require(self, role: Role, what: str) -> None:
        """Raise `ForbiddenError` if this caller's role is weaker than `role`."""
        if self.role == "none":
            raise ForbiddenError(f"{what} needs the role {role}, and {self.subject[:100]!r} has no built-in role")
        if ROLES.index(self.role) < ROLES.index(role):
            raise ForbiddenError(f"{what} needs the role {role}, and {self.subject[:100]!r} has the role {self.role}")


def identify(certificate: Mapping[str, object] | None, federation: str) -> Identity | None:
    """The owner of a checked certificate, or None. An empty `federation` allows any. Raises `ForbiddenError`."""
    if not certificate:
        return None
    names = certificate.get("subjectAltName", ())
    uris = [value for kind, value in names if kind == "URI"]  # type: ignore[attr-defined]
    ends_s = ssl.cert_time_to_seconds(str(certificate["notAfter"]))
    expires_ms = int(ends_s * 1000)
    match uris[0].split("/") if len(uris) == 1 else ():
        case [scheme, "", domain, "node", node, *tier] if _is_ours(scheme, domain, federation) and node:
            if not tier or (len(tier) == 1 and tier[0] in TIERS):
                return Identity(f"node {node}", "admin", expires_ms, is_node=True, tier="".join(tier))
        case [scheme, "", domain, "client", name, role] if _is_ours(scheme, domain, federation) and name:
            begins = certificate.get("notBefore")
            late_ms = overdue_ms(ssl.cert_time_to_seconds(str(begins)), ends_s) if begins else 0
            for known in ROLES:
                if role == known:
                    return Identity(name, known, expires_ms, overdue_ms=late_ms)
            if is_id(role):
                return Identity(name, "none", expires_ms, claimed=(role,), overdue_ms=late_ms)
    one, got = f"{SCHEME}://{federation or 'FEDERATION'}", ", ".join(uris)[:200] or "none"
    raise ForbiddenError(f"expected a certificate with one name, {one}/node/ID or {one}/client/NAME/ROLE, got {got}")


def _is_ours(scheme: str, domain: str, federation: str) -> bool:
    return scheme == f"{SCHEME}:" and federation in ("", domain)
