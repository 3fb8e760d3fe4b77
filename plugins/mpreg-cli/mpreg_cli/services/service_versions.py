"""The comparison of a service's versions in `mpreg services NAME`."""

from mpreg_cli.common.http import Answer, NodeHttp, Refused, segment

VERSION = "version"


def read_split(node: NodeHttp, service: str) -> list[Answer]:
    """Return the shares of a service's split. Empty if it has none, or if the caller may not read its policy."""
    from mpreg_client.wire.key_prefixes import SERVICE_POLICIES

    try:
        policy = node.get(f"/api/state/{segment(SERVICE_POLICIES + service)}", scope="federation")["value"]
    except Refused:
        return []
    return list(policy.get("split", ())) if isinstance(policy, dict) else []


def versions_of(instances: list[Answer], split: list[Answer]) -> list[Answer]:
    """Sum instances up by the tags of a split, or else by `version`. Empty if there is nothing to compare.

    A share without any instance is listed too, because its tag may be mistyped.
    """
    import msgspec

    from mpreg_core.api.catalog import Instance, sum_traffic

    names = sorted({name for share in split for name in share["tags"]}) or [VERSION]
    groups: dict[tuple[tuple[str, str], ...], list[Answer]] = {}
    for it in instances:
        groups.setdefault(tuple((name, it["tags"][name]) for name in names if name in it["tags"]), []).append(it)
    for share in split:
        if not any(share["tags"].items() <= set(tags) for tags in groups):
            groups[tuple(sorted(share["tags"].items()))] = []
    if len(groups) < 2 and not split:
        return []
    return [
        {
            "tags": dict(tags),
            "percent": next((it["percent"] for it in split if it["tags"].items() <= set(tags)), None),
            "available": sum(it.is_available for it in members),
            "total": len(members),
            "traffic": msgspec.to_builtins(sum_traffic(it.traffic for it in members)),
        }
        for tags, members in ((tags, msgspec.convert(groups[tags], list[Instance])) for tags in sorted(groups))
    ]
