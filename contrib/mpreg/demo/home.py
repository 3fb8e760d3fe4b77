"""The balancer `home`, which never spills. Only the demo's nodes have it, so that there is one to swap to."""

from collections.abc import Sequence

from msgspec import Struct

from mpreg_core import BalancerCandidate, BalancerRequest, BalancerSpec, hookimpl


class Options(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """`home` has no options."""


class Home:
    """Waits for a slot in the nearest region, even if another region is idle."""

    def choose(
        self, now_ns: int, request: BalancerRequest, candidates: Sequence[BalancerCandidate]
    ) -> BalancerCandidate | None:
        """Return a candidate of the nearest region that has room, or None to wait."""
        return next((it for it in candidates if it.region == candidates[0].region and it.state != "full"), None)

    def rank(self, now_ns: int, request: BalancerRequest) -> float:
        """Serve higher priorities first."""
        return -request.priority


@hookimpl
def mpreg_balancers() -> Sequence[BalancerSpec[Options]]:
    """The balancer `home`."""
    return [
        BalancerSpec(name="home", summary="Stays in the nearest region.", options=Options, create=lambda *_: Home())
    ]
