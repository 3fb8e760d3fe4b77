"""Service discovery for Prometheus (`http_sd_configs`): all nodes, and all instances with an endpoint."""

import re
from collections.abc import Mapping
from urllib.parse import urlsplit

from msgspec import Struct

from mpreg_admin_http.asgi.call import Call
from mpreg_admin_http.asgi.route import AnyRoute, Route
from mpreg_admin_http.asgi.rules import NO_GRANT, SHOWS_SERVICES
from mpreg_admin_http.messages import Nothing
from mpreg_admin_http.routes.services import PAGE, NamedQuery
from mpreg_admin_http.tags import CONSUL_META_PREFIX, CONSUL_PREFIX
from mpreg_core import Endpoint, Instance, NotFoundError, UnavailableError
from mpreg_core.api.clusters import NODE_SERVICE

_NOT_IN_A_LABEL = re.compile(r"[^a-zA-Z0-9_]")


class TargetGroup(Struct, frozen=True):
    """Addresses as `host:port`, and their labels."""

    targets: list[str]
    labels: dict[str, str]


def _tag_labels(tags: Mapping[str, str]) -> dict[str, str]:
    """Return `tag_NAME` for each tag, and `meta_NAME` for each `Meta` of a registration through Consul's API.

    Prometheus drops a label without a value, so such a tag has the value `true`.
    """
    labels = {f"tag_{name}": value or "true" for name, value in tags.items() if not name.startswith(CONSUL_PREFIX)}
    meta = (name for name in tags if name.startswith(CONSUL_META_PREFIX))
    labels |= {f"meta_{name.removeprefix(CONSUL_META_PREFIX)}": tags[name] for name in meta}
    return {_NOT_IN_A_LABEL.sub("_", name): value for name, value in sorted(labels.items())}


async def nodes(call: Call[Nothing, Nothing]) -> list[TargetGroup]:
    return [
        TargetGroup(
            [str(Endpoint(member.host, target.port))],
            {
                "node": member.id, "region": member.region, "hub_tier": member.tier, **_tag_labels(target.tags),
                "__scheme__": "https" if target.is_https else "http", "__meta_mpreg_status": member.status,
            },
        )
        for member, target in await call.backend.scrape_targets.all()
        if target.port
    ]  # fmt: skip


async def services(call: Call[NamedQuery, Nothing]) -> list[TargetGroup]:
    """Fail rather than leave instances out: Prometheus then keeps its last list."""
    query, groups, after = call.query, list[TargetGroup](), ""
    while True:
        try:
            page = await call.visible.catalog(
                query.name, tags=query.tag, region=query.region, status=query.status, after=after, limit=PAGE
            )
        except NotFoundError:  # it may appear later
            return groups
        if page.unreachable:
            raise UnavailableError(f"the list is incomplete: {', '.join(page.unreachable[:5])} did not respond")
        instances = (it for service in page.services if service.name != NODE_SERVICE for it in service.instances)
        groups += (_group(it, url) for it in instances for url in it.endpoints)
        if not page.next:
            return groups
        after = page.next
        await call.backend.turn()


def _group(instance: Instance, endpoint: str) -> TargetGroup:
    url = urlsplit(endpoint)
    address = Endpoint(url.hostname or "", url.port or (443 if url.scheme == "https" else 80))
    labels = {
        "service": instance.service, "region": instance.region, **_tag_labels(instance.tags), "__scheme__": url.scheme,
        "__meta_mpreg_id": instance.id, "__meta_mpreg_hub": instance.hub, "__meta_mpreg_status": instance.status,
        "__meta_mpreg_path": url.path,
    }  # fmt: skip
    return TargetGroup([str(address)], labels)


ROUTES: tuple[AnyRoute, ...] = (
    Route(
        method="GET", path="/api/prometheus/nodes", role="viewer", handler=nodes, query=Nothing, body=Nothing,
        response=list[TargetGroup], summary="The metrics port of every node, for `http_sd_configs`.", rule=NO_GRANT,
    ),
    Route(
        method="GET", path="/api/prometheus/services", role="viewer", handler=services, query=NamedQuery, body=Nothing,
        response=list[TargetGroup], summary="All endpoints of services, for `http_sd_configs`. 503: a hub is silent.",
        rule=SHOWS_SERVICES,
    ),
)  # fmt: skip
