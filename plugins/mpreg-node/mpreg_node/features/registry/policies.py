"""The replicated keys that configure a service for the whole federation, and their validation."""

from dataclasses import dataclass
from typing import Annotated, Generic, TypeVar

from msgspec import Meta, Struct, ValidationError, convert

from mpreg_client.wire.key_prefixes import FAILOVER_POLICIES, SERVICE_POLICIES
from mpreg_client.wire.selectors import TagName, TagValue
from mpreg_core.api.messages import Json
from mpreg_core.api.state import Scope
from mpreg_core.errors import InvalidInputError
from mpreg_core.limits import SPLIT_SHARES_MAX, TAGS_MAX
from mpreg_node.features.registry.failover import Failover

PolicyT = TypeVar("PolicyT")


class SplitShare(Struct, frozen=True, forbid_unknown_fields=True):
    """The instances with all these `tags` get `percent` of the requests."""

    tags: Annotated[dict[TagName, TagValue], Meta(min_length=1)]
    percent: Annotated[float, Meta(ge=0, le=100)]


class ServicePolicy(Struct, frozen=True, forbid_unknown_fields=True):
    """With `fail_open`, unhealthy instances get requests while no healthy or degraded one is left.

    The requests that `split` leaves go to the instances that none of its shares selects.
    """

    fail_open: bool = False
    split: Annotated[tuple[SplitShare, ...], Meta(max_length=SPLIT_SHARES_MAX)] = ()

    def __post_init__(self) -> None:
        if (percent := round(sum(it.percent for it in self.split), 9)) > 100:
            raise ValueError(f"the shares of `split` add up to {percent:g} percent, which is over 100")
        if len({frozenset(it.tags.items()) for it in self.split}) < len(self.split):
            raise ValueError("two shares of `split` have the same tags")
        if len({name for it in self.split for name in it.tags}) > TAGS_MAX:
            raise ValueError(f"`split` names more than {TAGS_MAX} tags")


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
SERVICE_POLICY = PolicyKind(
    SERVICE_POLICIES,
    ServicePolicy,
    "service policy",
    '{"fail_open": <true or false>, "split": [{"tags": {"<name>": "<value>"}, "percent": <0 to 100>}]}',
)


def check_policy(key: str, value: Json, scope: Scope) -> None:
    """Raise `InvalidInputError` if a policy's key gets an invalid value, or a scope other than `federation`."""
    for kind in (FAILOVER, SERVICE_POLICY):
        if key.startswith(kind.prefix):
            kind.read(value, key)
            if scope != "federation":
                raise InvalidInputError(f"expected scope federation for a {kind.name}, got {scope}", where=key)
