"""Checks of gateway routes. They call the route as the gateway does, with its samples and with variants of those."""

import re
import time
from collections.abc import Callable, Iterator, Sequence
from random import Random
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from mpreg_core import (
    NS_PER_S,
    Affinity,
    AnyGatewayRouteSpec,
    Destination,
    GatewayContext,
    GatewayFailure,
    GatewayRequest,
    Instance,
    MpregError,
    Principal,
    ReadBody,
    model_tag,
)
from mpreg_core.errors import in_words, place_of
from mpreg_core.units import MIB
from mpreg_node import check_route_response, check_route_result
from mpreg_testkit.conformance.extremes import sizes
from mpreg_testkit.conformance.report import NotApplicableError, NotConformingError
from mpreg_testkit.conformance.sources import impure_import
from mpreg_testkit.conformance.watch import ImpureError, Watch

VARIANTS = 2_000
GROWTH_BYTES = 64 * 1024

LARGE_BYTES, LARGE_S = 8 * MIB, 0.5
"""A body of this size may take a route so much CPU time. All other requests of the node wait meanwhile."""

_TEXTS = ("", "/", "..", "%", "%00", "%2F", "?", "\xff", "*", ":", "mpreg.echo", "a" * 300, '"', ";", "=", "-1")
_BYTES = (
    b"",
    b"{",
    b"[",
    b'"',
    b"\\",
    b"\\ud800",
    b"\xff",
    b"\0",
    b"null",
    b"1e999",
    b"\r\n",
    b"--",
    b"[]",
    b"{}",
    b",",
)
_BODIES = (b"", b"null", b"[]", b"{}", b'""', b"7", b"[" * 100_000, b'{"a":' * 100_000, b"\xff\xfe")


class RouteSubject:
    """A route's spec and its options."""

    def __init__(self, spec: AnyGatewayRouteSpec, options: Struct | None, seed: int) -> None:
        self.spec, self._options, self.seed = spec, options, seed

    def create(self) -> Any:
        """Return a new route. One that follows the catalog knows the service `shop`, which has the model `m`."""
        route = self.spec.create(GatewayContext(), self._options)
        if hasattr(route, "on_service"):
            route.on_service(0, "shop", [_instance("shop", model_tag("m"))])
        return route

    @property
    def samples(self) -> Sequence[GatewayRequest]:
        if not self.spec.samples:
            raise NotConformingError("requests that it matches as the `samples` of its spec", "none")
        return self.spec.samples

    def variants(self, count: int = VARIANTS, seed: int = 0) -> Iterator[GatewayRequest]:
        rng = Random(f"{self.seed}/{seed}")
        return (_varied(rng, rng.choice(self.samples)) for _ in range(count))

    def results(self, route: Any) -> list[object]:
        return [_routed(route, it) for it in (*self.samples, *self.variants())]


def samples_are_routed(subject: RouteSubject) -> None:
    """It matches its samples, and returns a valid result for each."""
    route = subject.create()
    for it in subject.samples:
        if _routed(route, it) is None:
            raise NotConformingError("it to match its samples", f"False for {_shown(it)}")


def hostile_input(subject: RouteSubject) -> None:
    """No method, path, host, header, caller or body makes it raise, or return something invalid."""
    subject.results(subject.create())


def large_bodies(subject: RouteSubject) -> None:
    """A large body of any form takes it little time."""
    route, with_body = subject.create(), [it for it in subject.samples if it.body]
    if not with_body:
        raise NotApplicableError("no sample has a body")
    for sample in with_body:
        assert sample.body is not None
        for body in _enlarged(sample.body):
            request, began = replace(sample, body=body), time.process_time()
            _routed(route, request)
            if (took := time.process_time() - began) > LARGE_S:
                raise NotConformingError(f"at most {LARGE_S} s for 8 MiB", f"{took:.1f} s for {_shown(request)}")


def _enlarged(body: bytes) -> Iterator[bytes]:
    """Fill a body's first array, or its end. A JSON object also gets a further member."""
    first, bracket, rest = body.partition(b"[")
    for unit in (b"{},", b"0,", b"[", b"a"):
        filling = unit * (LARGE_BYTES // len(unit))
        yield first + bracket + filling + rest
        if body.startswith(b"{"):
            yield b'{"filling":[%b0],%b' % (filling, body[1:])


def errors_are_rendered(subject: RouteSubject) -> None:
    """It gives each error of the gateway a valid response, which is an error too."""
    if not hasattr(route := subject.create(), "render_error"):
        raise NotApplicableError("it has no render_error")
    for status in (400, 401, 403, 407, 408, 413, 500, 502, 503, 504, 508):
        for is_definite in (True, False):
            error = GatewayFailure(status, "a_later_code", 'a "text"\r\nwith <anything> \N{SNOWMAN}', is_definite)
            if (got := check_route_response(route.render_error(error)).status) < 400:
                raise NotConformingError(f"an error for the status {status}", str(got))


def memory_is_bounded(subject: RouteSubject) -> None:
    """Its memory does not grow with the requests that it has seen, or with the services that are gone."""
    route, used = subject.create(), []
    for turn in (1, 2):
        for number, it in enumerate(subject.variants(seed=turn)):
            now_ns, service = (turn * VARIANTS + number) * 3_600 * NS_PER_S, f"service-{turn}-{number}"
            _routed(route, replace(it, target=it.target + f"?{service}"), now_ns)
            _routed(route, _renamed(subject.samples[number % len(subject.samples)], service), now_ns)
            for instances in ([_instance(service, model_tag(service))], []) if hasattr(route, "on_service") else ():
                route.on_service(now_ns, service, instances)
        used.append(sizes(route))
    if (grown := used[1] - used[0]) > GROWTH_BYTES:
        raise NotConformingError("it to forget", f"{grown} more bytes after {VARIANTS} more requests")


def purity(subject: RouteSubject) -> None:
    """The route uses no clock, socket, thread, log, file or random number of its own."""
    route = subject.create()
    subject.results(route)  # it may import something at first use, which opens files
    if (found := impure_import(type(route).__module__)) is not None:
        raise NotConformingError("only what it is given", f"{found.path.name}:{found.line} imports {found.name}")
    try:
        with Watch((), "balancer", guarded=True).guard():
            subject.results(subject.create())
    except ImpureError as error:
        raise NotConformingError("only what it is given", f"a call of {error}") from None


def determinism(subject: RouteSubject) -> None:
    """The same requests give the same results."""
    for one, other in zip(subject.results(subject.create()), subject.results(subject.create()), strict=True):
        if one != other:
            raise NotConformingError("the same result twice", f"{one!r:.100} and {other!r:.100}")


ROUTE_CHECKS: Sequence[Callable[[RouteSubject], None]] = (
    samples_are_routed,
    hostile_input,
    large_bodies,
    errors_are_rendered,
    memory_is_bounded,
    purity,
    determinism,
)


def _routed(route: Any, request: GatewayRequest, now_ns: int = 0) -> object:
    """Return the last result for a request, or None if it does not match."""
    head = replace(request, body=None)
    try:
        if not route.matches(head):
            return None
        check_route_result(head, result := route.route(now_ns, head))
        if isinstance(result, ReadBody):
            whole = replace(request, body=request.body or b"")
            check_route_result(whole, result := route.route(now_ns, whole))
        if isinstance(result, Destination) and result.affinity is not None:
            Affinity.parse(str(result.affinity))
    except MpregError as error:
        raise NotConformingError(
            f"a valid result for {_shown(request)}", f"a breach of the contract: {error.message}"
        ) from None
    except Exception as error:
        raise NotConformingError(f"a result for {_shown(request)}", f"{in_words(error)} ({place_of(error)})") from None
    return result


def _renamed(it: GatewayRequest, name: str) -> GatewayRequest:
    """Return it with a new caller, and with new texts as the values in its headers and its JSON."""
    body = it.body and re.sub(rb'(:\s*"[^"\\]*)"', rb'\1-%b"' % name.encode(), it.body)
    return replace(it, body=body, caller=Principal(name, ()), header=lambda field: it.header(field) and name)


def _varied(rng: Random, it: GatewayRequest) -> GatewayRequest:
    def spliced(text: Any, parts: Sequence[Any], start: int = 0) -> Any:
        at = rng.randint(min(start, len(text)), len(text))
        return text[:at] + rng.choice(parts) + text[at + rng.choice((0, 1, 5, len(text))) :]

    def header(name: str) -> str | None:
        return values.setdefault(name, rng.choice((None, spliced(it.header(name) or "", _TEXTS))))

    values: dict[str, str | None] = {}
    it = replace(it, caller=rng.choice((None, Principal(rng.choice(_TEXTS), ("operator",)))))
    match rng.randrange(7):
        case 0:
            return replace(it, method=rng.choice(("GET", "HEAD", "POST", "DELETE", "OPTIONS", "BREW")))
        case 1:
            return replace(it, target=spliced(it.target, _TEXTS, 1))
        case 2:
            return replace(it, host=spliced(it.host, _TEXTS))
        case 3:
            return replace(it, header=header)
        case 4:
            return replace(it, may_call=lambda service: False)
        case 5:
            return replace(it, body=rng.choice(_BODIES))
    return replace(it, body=spliced(it.body or b"", _BYTES))


def _instance(service: str, tags: dict[str, str]) -> Instance:
    return Instance(
        service=service, id="a", kind="application", node="hub", hub="hub", region="us", status="healthy", tags=tags
    )


def _shown(it: GatewayRequest) -> str:
    return f"{it.method} {it.target!r:.80} at {it.host!r:.60}" + (f" with {it.body[:80]!r}" if it.body else "")
