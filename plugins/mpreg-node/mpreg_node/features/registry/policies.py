"""The replicated keys that configure a service for the whole federation, and their validation."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Annotated, Any

from msgspec import UNSET, Meta, Struct, UnsetType, ValidationError, convert

from mpreg_client.wire.key_prefixes import FAILOVER_POLICIES, SERVICE_POLICIES
from mpreg_client.wire.selectors import TagName, TagValue
from mpreg_core.api.messages import Json
from mpreg_core.api.state import Scope
from mpreg_core.errors import InvalidInputError
from mpreg_core.limits import SPLIT_SHARES_MAX, TAGS_MAX
from mpreg_node.features.registry.failover import Failover

type CheckBalancer = Callable[[ServicePolicy], None]
"""Raises `InvalidInputError` if this node cannot use a policy's balancer."""


class SplitShare(Struct, frozen=True, forbid_unknown_fields=True):
    """The instances with all these `tags` get `percent` of the requests."""

    tags: Annotated[dict[TagName, TagValue], Meta(min_length=1)]
    percent: Annotated[float, Meta(ge=0, le=100)]


class ServicePolicy(Struct, frozen=True, forbid_unknown_fields=True):
    """With `fail_open`, unhealthy instances get requests while no healthy or degraded one is left.

    The requests that `split` leaves go to the instances that none of its shares selects. `balancer` is a name, or
    the name as `strategy` beside its options. With `require_balancer`, a request fails unless that balancer places it.
    """

    fail_open: bool = False
    split: Annotated[tuple[SplitShare, ...], Meta(max_length=SPLIT_SHARES_MAX)] = ()
    balancer: str | dict[str, Any] | None = None
    require_balancer: bool | UnsetType = UNSET

    def __post_init__(self) -> None:
        if (percent := round(sum(it.percent for it in self.split), 9)) > 100:
            raise ValueError(f"the shares of `split` add up to {percent:g} percent, which is over 100")
        if len({frozenset(it.tags.items()) for it in self.split}) < len(self.split):
            raise ValueError("two shares of `split` have the same tags")
        if len({name for it in self.split for name in it.tags}) > TAGS_MAX:
            raise ValueError(f"`split` names more than {TAGS_MAX} tags")
        name = self.balancer.get("strategy") if isinstance(self.balancer, dict) else self.balancer
        if self.balancer is not None and not (isinstance(name, str) and name):
            raise ValueError('`balancer` has no name: write "<name>" or {"strategy": "<name>", "<option>": <value>}')
        if self.require_balancer is True and self.balancer is None:
            raise ValueError("`require_balancer` needs a `balancer` in the same policy")

    def named_balancer(self) -> tuple[str, dict[str, Any]]:
        """Return the name of the balancer, which is empty if there is none, and its options."""
        if not isinstance(self.balancer, dict):
            return self.balancer or "", {}
        return self.balancer["strategy"], {key: value for key, value in self.balancer.items() if key != "strategy"}


@dataclass(frozen=True, eq=False)
class PolicyKind[PolicyT]:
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
    '{"fail_open": <true or false>, "split": [{"tags": {"<name>": "<value>"}, "percent": <0 to 100>}], '
    '"balancer": "<name>", "require_balancer": <true or false>}',
)


def check_policy(key: str, value: Json, scope: Scope, check_balancer: CheckBalancer | None = None) -> None:
    """Raise `InvalidInputError` if a policy's key gets an invalid value, or a scope other than `federation`."""
    for kind in (FAILOVER, SERVICE_POLICY):
        if key.startswith(kind.prefix):
            policy = kind.read(value, key)
            if scope != "federation":
                raise InvalidInputError(f"expected scope federation for a {kind.name}, got {scope}", where=key)
            if check_balancer is not None and isinstance(policy, ServicePolicy):
                try:
                    check_balancer(policy)
                except InvalidInputError as error:
                    raise InvalidInputError(error.message, where=key) from error
