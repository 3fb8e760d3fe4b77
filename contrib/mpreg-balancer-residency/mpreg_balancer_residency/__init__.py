"""The balancer `residency`: a request runs only in the regions that its header `Residency` and its caller allow."""

from collections.abc import Sequence

from msgspec import Struct

from mpreg_core import BalancerCandidate, BalancerContext, BalancerRequest, BalancerSpec, Refusal, hookimpl

HEADER, ANYWHERE = "residency", "*"


class Options(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Options of the balancer. A residency is a list of regions and areas with commas between them, or `*`.

    - `areas`: names for several regions.
    - `callers`: the residency of each verified caller, by its subject. A header can only narrow it.
    - `default`: the residency of any other caller's request without the header. An empty one refuses it.
    """

    areas: dict[str, list[str]] = {}
    callers: dict[str, str] = {}
    default: str = ANYWHERE


class Residency:
    """Implements `Balancer`."""

    def __init__(self, context: BalancerContext, options: Options) -> None:
        self._rng, self._options = context.rng, options

    def choose(
        self, now_ns: int, request: BalancerRequest, candidates: Sequence[BalancerCandidate]
    ) -> BalancerCandidate | Refusal | None:
        """Take the nearest allowed candidate with the fewest calls. Wait if all are full, and refuse if none exists."""
        bound = self._options.callers.get(request.caller)
        asked = request.headers.get(HEADER, self._options.default if bound is None else bound)
        if not asked:
            return Refusal("expected a region in the header Residency, got none")
        allowed = self._within(asked, candidates)
        if not allowed:
            return Refusal(f"no instance is available within the residency {asked!r:.80}", is_temporary=True)
        if bound is not None and not (allowed := self._within(bound, allowed)):
            reason = f"no instance is available within both {asked!r:.80} and the caller's residency {bound!r}"
            return Refusal(reason, is_temporary=asked == bound)
        usable = [it for it in allowed if it.state == "free"] or [it for it in allowed if it.state != "full"]
        if request.key or not usable:
            return next(iter(usable), None)
        return min(usable, key=lambda it: (it.level, (it.in_flight + it.has_erred) / it.weight, self._rng.random()))

    def rank(self, now_ns: int, request: BalancerRequest) -> float:
        """A higher priority goes first."""
        return -request.priority

    def _within(self, residency: str, candidates: Sequence[BalancerCandidate]) -> list[BalancerCandidate]:
        names = [it.strip() for it in residency.split(",")]
        regions = {region for name in names for region in self._options.areas.get(name, [name])}
        return [it for it in candidates if it.region in regions or ANYWHERE in regions]


SPEC = BalancerSpec(
    name="residency",
    summary="Keeps each request in the regions that it names.",
    options=Options,
    create=Residency,
    may_refuse=True,
    http_headers=(HEADER,),
)


@hookimpl
def mpreg_balancers() -> Sequence[BalancerSpec[Options]]:
    """The balancer `residency`."""
    return (SPEC,)
