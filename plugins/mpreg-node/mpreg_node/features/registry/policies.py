"""The replicated keys that configure a service for the whole federation, and their validation."""

from dataclasses import dataclass
from typing import Generic, TypeVar

from msgspec import Struct, ValidationError, convert

from mpreg_client.wire.key_prefixes import FAILOVER_POLICIES, SERVICE_POLICIES
from mpreg_core.api.messages import Json
from mpreg_core.api.state import Scope
from mpreg_core.errors import InvalidInputError
from mpreg_node.features.registry.failover import Failover

PolicyT = TypeVar("PolicyT")


class ServicePolicy(Struct, frozen=True, forbid_unknown_fields=True):
    """With `fail_open`, unhealthy instances get requests while no healthy or degraded one is left."""

    fail_open: bool = False


@dataclass(frozen=True, eq=False)
class PolicyKind(Generic[PolicyT]):
    """The keys `<prefix><service>`, whose values have the type `schema`. Errors show `name` and `form`."""

    prefix: str
    schema: type[PolicyT]
    name: str
    form: str

    def read(self, value: Json, where: str) -> PolicyT:
        """Return the policy in a key's value. Raises `InvalidInputError` that names what is wrong with it."""
        try:
            return convert(value, self.schema)
        except ValidationError as error:
            raise InvalidInputError(f"expected a {self.name} {self.form}: {error}", where=where) from None


FAILOVER = PolicyKind(FAILOVER_POLICIES, Failover, "failover policy", '{"groups": [{"<region or local>": <weight>}]}')
SERVICE_POLICY = PolicyKind(SERVICE_POLICIES, ServicePolicy, "service policy", '{"fail_open": <true or false>}')


def check_policy(key: str, value: Json, scope: Scope) -> None:
    """Raise `InvalidInputError` if a policy's key gets an invalid value, or a scope other than `federation`."""
    for kind in (FAILOVER, SERVICE_POLICY):
        if key.startswith(kind.prefix):
            kind.read(value, key)
            if scope != "federation":
                raise InvalidInputError(f"expected scope federation for a {kind.name}, got {scope}", where=key)
