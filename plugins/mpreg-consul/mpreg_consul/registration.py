"""A service of Consul as a registered application of mpreg, and back.

| Consul | mpreg |
|---|---|
| `ID`, which is unique at its agent | the id `ID.NODE` |
| `Address`, `Port` | the endpoint `http://ADDRESS:PORT/` |
| the tags `a` and `b=c` | the tags `{a: "", b: c}` |
| `Weights.Passing` | the capacity |
| an HTTP, TCP or gRPC check | the check |
| `Meta` and all else | tags that begin with `consul.` |

So a registration is replicated and journaled as any other, and each node can show it in full.
"""

import re
from collections.abc import Mapping
from hashlib import sha256

from msgspec import structs

from mpreg_admin_http import CONSUL_META_PREFIX, CONSUL_PREFIX
from mpreg_consul.inputs import CheckDefinition, CheckStatus, ServiceDefinition, UnsupportedError, seconds
from mpreg_core import Cluster, Instance, InvalidInputError
from mpreg_core.api.clusters import ClusterStatus
from mpreg_core.limits import TAGS_MAX
from mpreg_core.names import is_id

PREFIX, META = CONSUL_PREFIX, CONSUL_META_PREFIX
ID, AGENT, OMITTED, WARNING_WEIGHT = (f"{PREFIX}{it}" for it in ("id", "agent", "omitted", "warning"))
CHECK = f"{PREFIX}check."
CHECK_ID, CHECK_NAME, NOTES, TTL, DEREGISTER = (f"{CHECK}{it}" for it in ("id", "name", "notes", "ttl", "deregister"))

ORPHANED_S = 30.0
"""A service with a TTL check is removed this long after the TTL, if its agent is gone and cannot mark it critical."""

STATUS_OF: Mapping[CheckStatus, ClusterStatus] = {"passing": "healthy", "warning": "degraded", "critical": "unhealthy"}


def instance_id(service_id: str, agent: str) -> str:
    """Return `ID.NODE`. If that is no valid id, return its valid characters and a hash."""
    whole = f"{service_id}.{agent}"
    if is_id(whole):
        return whole
    readable = re.sub(r"[^A-Za-z0-9]+", "-", whole).strip("-")[:46] or "consul"
    return f"{readable}-{sha256(whole.encode()).hexdigest()[:16]}"


def record_of(service: ServiceDefinition, agent: str, agent_host: str) -> tuple[Cluster, CheckDefinition | None]:
    """Return the registration without its check, and that check."""
    checks = [check for check in (service.check, *service.checks) if check is not None]
    if len(checks) > 1:
        raise UnsupportedError("more than one check for a service")
    host, service_id = service.address or agent_host, service.id or service.name
    if not re.fullmatch(r"[\w.:-]+", host, re.ASCII):
        raise InvalidInputError(f"expected an IP address or a host name, got {host!r:.80}", where="Address")
    tags = _tags_of(service.tags) | {META + name: value for name, value in service.meta.items()}
    tags |= {ID: service_id, AGENT: agent}
    if omitted := [name for name, value in (("address", service.address), ("port", service.port)) if not value]:
        tags[OMITTED] = ",".join(omitted)
    if service.weights.warning != 1:
        tags[WARNING_WEIGHT] = str(service.weights.warning)
    authority = (f"[{host}]" if ":" in host else host) + (f":{service.port}" if service.port else "")
    record = Cluster(
        id=instance_id(service_id, agent),
        services=(service.name,),
        endpoints=(f"http://{authority}/",),
        capacity=float(service.weights.passing),
        tags=tags,
    )
    return record, checks[0] if checks else None


def with_check(record: Cluster, check: CheckDefinition | None) -> Cluster:
    """Return a registration with this check instead of its own. A new check is critical, unless it has a `Status`."""
    tags = {name: value for name, value in record.tags.items() if not name.startswith(CHECK)}
    record = structs.replace(record, check="", check_error="", ttl=None, status="healthy")
    if check is not None:
        ttl_s, url = seconds(check.ttl, "TTL"), _url_of(check)
        if bool(ttl_s) == bool(url):
            raise InvalidInputError("expected one of TTL, HTTP, TCP and GRPC", where="Check")
        deregister_s = seconds(check.deregister_critical_service_after, "DeregisterCriticalServiceAfter")
        own = {CHECK_ID: check.check_id or check.id, CHECK_NAME: check.name, NOTES: check.notes}
        own |= {TTL: f"{ttl_s:g}" if ttl_s else "", DEREGISTER: f"{deregister_s:g}" if deregister_s else ""}
        tags |= {name: value for name, value in own.items() if value}
        record = structs.replace(record, status=STATUS_OF[check.status or "critical"])
        if url:
            record = structs.replace(record, check=url, check_interval=seconds(check.interval, "Interval"))
        else:
            record = structs.replace(record, ttl=ttl_s + ORPHANED_S)
    if len(tags) > TAGS_MAX:
        used = sum(name.startswith(PREFIX) and not name.startswith(META) for name in tags)
        raise InvalidInputError(f"expected at most {TAGS_MAX - used} Tags and Meta together, got {len(tags) - used}")
    return structs.replace(record, tags=tags)


def _url_of(check: CheckDefinition) -> str:
    if check.method.upper() != "GET":
        raise UnsupportedError(f"the method {check.method!r:.20} in an HTTP check")
    if check.http and not check.http.startswith(("http://", "https://")):
        raise InvalidInputError(f"expected a URL with http:// or https://, got {check.http!r:.80}", where="HTTP")
    seconds(check.timeout, "Timeout")
    grpc = "grpcs://" if check.grpc_use_tls else "grpc://"
    urls = [scheme + rest for scheme, rest in (("", check.http), ("tcp://", check.tcp), (grpc, check.grpc)) if rest]
    if len(urls) > 1:
        raise InvalidInputError("expected one of TTL, HTTP, TCP and GRPC", where="Check")
    return urls[0] if urls else ""


def _tags_of(texts: list[str]) -> dict[str, str]:
    """A text that cannot be split without loss, such as a second `a=...`, is a name without a value."""
    tags: dict[str, str] = {}
    bare = {text for text in texts if "=" not in text}
    for text in dict.fromkeys(texts):
        if text.startswith(PREFIX):
            raise InvalidInputError(f"expected no tag that begins with {PREFIX!r}, got {text!r:.80}", where="Tags")
        name, _, value = text.partition("=")
        tags |= {name: value} if name and value and name not in tags and name not in bare else {text: ""}
    return tags


# from an instance of the catalog


def service_id(instance: Instance) -> str:
    """Return the instance's id for Consul's clients."""
    return instance.tags.get(ID, instance.id)


def agent_of(instance: Instance) -> str:
    """Return the instance's node for Consul's clients: the one that took its registration."""
    return instance.tags.get(AGENT, instance.node)


def check_id(tags: Mapping[str, str], instance_id: str) -> str:
    """Return the id of the check of an instance or a registration."""
    return tags.get(CHECK_ID) or f"service:{tags.get(ID, instance_id)}"


def tags_of(instance: Instance) -> list[str]:
    """Return the `Tags`."""
    return [f"{name}={it}" if it else name for name, it in instance.tags.items() if not name.startswith(PREFIX)]


def meta_of(instance: Instance) -> dict[str, str]:
    """Return the `Meta`. An instance that did not register through this API has its tags there, too."""
    if ID not in instance.tags:
        return instance.tags
    return {name.removeprefix(META): value for name, value in instance.tags.items() if name.startswith(META)}


def number(tags: Mapping[str, str], name: str, default: float = 0.0) -> float:
    """Return the number in a tag. Any application may set any tag, so a wrong value counts as none."""
    text = tags.get(name, "")
    return float(text) if re.fullmatch(r"[0-9]{1,12}(\.[0-9]+)?(e[+-]0[0-9])?", text) else default
