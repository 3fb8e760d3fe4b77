"""Security changes of the whole federation, and the admission of new hosts."""

from typing import Annotated, Any, Literal, cast

from msgspec import Meta, Struct

from mpreg_admin_http.asgi.call import Call
from mpreg_admin_http.asgi.route import AnyRoute, Route
from mpreg_admin_http.asgi.rules import BUILT_IN_ONLY, NO_GRANT, AnyCall
from mpreg_admin_http.messages import Input, Name, Nothing
from mpreg_core import ConflictError, InvalidInputError, Json
from mpreg_node.api.security.changes import Progress
from mpreg_node.api.security.service import Security
from mpreg_node.config.model import AuthorizationSection
from mpreg_node.security.joining import Admitted, Invited
from mpreg_node.security.keyring import fingerprint
from mpreg_node.security.record import HubTier, RingName

Pem = Annotated[str, Meta(min_length=1, max_length=16_384)]


class RevocationBody(Input, frozen=True):
    """Revokes the token with the id `jti`, all of a `subject`, or the present certificates of a `client` or a `node`.

    `undo` lifts the revocation of a `jti` or a `subject`. `force` accepts the caller itself, an unknown node, and a
    running hub with nodes below it.
    """

    kind: Literal["jti", "subject", "client", "node"]
    name: Name
    undo: bool = False
    force: bool = False


class RolesBody(Input, frozen=True):
    """The section `security.authorization` for all nodes. With null, their files count again."""

    authorization: AuthorizationSection | None


class IssuerBody(Input, frozen=True):
    """The certificate and the key of an intermediate CA."""

    pem: Pem


class RotationBody(Input, frozen=True):
    """The kind of secret to rotate."""

    secrets: RingName


class RotationAnswer(Struct, frozen=True):
    """The new secret, which the nodes accept from now on. Store it before you finish the rotation.

    `claims` are the `issuer` and the `audience` that the node requires of tokens.
    """

    secret: str
    fingerprint: str
    claims: dict[str, str]


class FinishBody(Input, frozen=True):
    """The rotation to finish. Tokens of older secrets stay valid for `overlap` seconds."""

    secrets: RingName
    fingerprint: Name
    overlap: Annotated[float, Meta(ge=0, le=31_536_000)] = 86_400.0


class InvitationBody(Input, frozen=True):
    """The `region` and the `tier` of a new hub, or the id of a hub to `replace`."""

    region: Annotated[str, Meta(pattern=r"^([A-Za-z0-9][A-Za-z0-9._-]{0,49})?$(?!\n)")] = ""
    tier: HubTier | None = None
    replace: Annotated[str, Meta(max_length=63)] = ""


class RootAnswer(Struct, frozen=True):
    """The certificate of the root CA, as PEM."""

    root: str


class JoinBody(Input, frozen=True):
    """A join token, the new host's ECDSA P-256 public key, and the name or address at which others reach it."""

    token: Name
    public_key: Pem
    host: Name


def _security(call: AnyCall) -> Security:
    return cast("Security", call.node.feature("security"))


async def status(call: Call[Nothing, Nothing]) -> Progress:
    return await _security(call).changes.status()


async def revoke(call: Call[Nothing, RevocationBody]) -> Progress:
    changes, body = _security(call).changes, call.body
    is_caller = body.name == call.identity.subject and (
        body.kind == "subject" or (body.kind == "client" and not call.identity.is_token)
    )
    if is_caller and not (body.force or body.undo):
        raise ConflictError(f"you are {body.name!r}, and would be locked out: use another name's token, or add --force")
    if body.kind in ("jti", "subject"):
        return await changes.revoke_tokens(
            f"{'jti' if body.kind == 'jti' else 'sub'} {body.name}", is_revoked=not body.undo
        )
    if body.undo:
        raise InvalidInputError("a revoked certificate stays revoked: issue a new one", where="body.undo")
    if body.kind == "client":
        return await changes.revoke_client(body.name)
    return await changes.revoke_node(body.name, force=body.force)


async def set_roles(call: Call[Nothing, RolesBody]) -> Progress:
    return await _security(call).changes.set_roles(call.body.authorization, call.identity)


async def set_issuer(call: Call[Nothing, IssuerBody]) -> Progress:
    return await _security(call).changes.set_issuer(call.body.pem)


async def begin_rotation(call: Call[Nothing, RotationBody]) -> RotationAnswer:
    secret = await _security(call).changes.begin_rotation(call.body.secrets)
    tokens = cast("Any", call.backend.context.config["security"])["authentication"] or {}
    claims = {key: tokens[key] for key in ("issuer", "audience") if tokens.get(key)}
    return RotationAnswer(secret, fingerprint(secret), claims)


async def finish_rotation(call: Call[Nothing, FinishBody]) -> Progress:
    return await _security(call).changes.finish_rotation(call.body.secrets, call.body.fingerprint, call.body.overlap)


async def invite(call: Call[Nothing, InvitationBody]) -> Invited:
    return await _security(call).admission.invite(call.body.region, call.body.tier, call.body.replace)


async def root(call: Call[Nothing, Nothing]) -> RootAnswer:
    return RootAnswer(_security(call).admission.root())


async def join(call: Call[Nothing, JoinBody]) -> Admitted:
    body, source, key = call.body, call.access.actor.source, call.headers.get("idempotency-key", "")
    return await _security(call).admission.admit(body.token, body.public_key, body.host, source, key)


ROUTES: tuple[AnyRoute, ...] = (
    Route(
        method="GET", path="/admin/security", role="admin", handler=status, query=Nothing, body=Nothing,
        response=Progress, summary="Whether all nodes have the same keys, roles and revocations.", rule=BUILT_IN_ONLY,
    ),
    Route(
        method="POST", path="/admin/security/revocations", role="admin", handler=revoke, query=Nothing,
        body=RevocationBody, response=Progress, summary="Revokes tokens or certificates at all nodes.",
        rule=BUILT_IN_ONLY,
    ),
    Route(
        method="PUT", path="/admin/security/roles", role="admin", handler=set_roles, query=Nothing, body=RolesBody,
        response=Progress, summary="Sets the roles of all nodes.", rule=BUILT_IN_ONLY,
    ),
    Route(
        method="PUT", path="/admin/security/issuer", role="admin", handler=set_issuer, query=Nothing, body=IssuerBody,
        response=Progress, summary="Gives the global hubs the CA that renews certificates.", rule=BUILT_IN_ONLY,
    ),
    Route(
        method="POST", path="/admin/security/rotation", role="admin", handler=begin_rotation, query=Nothing,
        body=RotationBody, response=RotationAnswer, summary="Begins or resumes the rotation of a secret.",
        rule=BUILT_IN_ONLY,
    ),
    Route(
        method="POST", path="/admin/security/rotation/finish", role="admin", handler=finish_rotation, query=Nothing,
        body=FinishBody, response=Progress, summary="Has all nodes use the new secret, and retires the older ones.",
        rule=BUILT_IN_ONLY,
    ),
    Route(
        method="POST", path="/admin/invitations", role="admin", handler=invite, query=Nothing, body=InvitationBody,
        response=Invited, summary="Makes a join token, which works once and for an hour.", rule=BUILT_IN_ONLY,
    ),
    Route(
        method="GET", path="/join", role="none", handler=root, query=Nothing, body=Nothing, response=RootAnswer,
        summary="The root CA, which a new host compares with its pin.", rule=NO_GRANT,
    ),
    Route(
        method="POST", path="/join", role="none", handler=join, query=Nothing, body=JoinBody, response=dict[str, Json],
        summary="Exchanges a join token for a certificate and a configuration. 401: it is wrong, used or expired. "
        "A request with a secret `Idempotency-Key` can be repeated until its hub starts.",
        rule=NO_GRANT,
    ),
)  # fmt: skip
