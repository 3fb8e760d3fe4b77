"""The fields that a filter may name in each kind of document.

A shape is `str`, `int` or `bool`, a list of one shape, or a dict of fields. A map has the one field `ANY_KEY`.
Fields of features that mpreg lacks have Go's zero value, so `Service.Kind != "connect-proxy"` selects all.
"""

type Shape = type | list[Shape] | dict[str, Shape]

ANY_KEY = "*"


def _strings(names: str) -> dict[str, Shape]:
    return dict.fromkeys(names.split(), str)


_MAP = _strings(ANY_KEY)
_UPSTREAM: Shape = {
    **_strings("Datacenter DestinationName DestinationNamespace DestinationType LocalBindAddress"),
    "LocalBindPort": int,
    "MeshGateway": _strings("Mode"),
}
_OF_SERVICE: dict[str, Shape] = {
    **_strings("ID Kind Address SocketPath"),
    "Tags": [str],
    "Meta": _MAP,
    "Port": int,
    "EnableTagOverride": bool,
    "TaggedAddresses": {ANY_KEY: {"Address": str, "Port": int}},
    "Weights": {"Passing": int, "Warning": int},
    "Connect": {"Native": bool},
    "Proxy": {
        **_strings("DestinationServiceID DestinationServiceName LocalServiceAddress Mode"),
        "LocalServicePort": int,
        "MeshGateway": _strings("Mode"),
        "Expose": {"Checks": bool, "Paths": [{**_strings("Path Protocol"), "ListenerPort": int, "LocalPathPort": int}]},
        "TransparentProxy": {"OutboundListenerPort": int},
        "Upstreams": [_UPSTREAM],
    },
}
_OF_NODE: dict[str, Shape] = {**_strings("ID Node Address Datacenter PeerName"), "TaggedAddresses": _MAP}

NODE: Shape = {**_OF_NODE, "Meta": _MAP}
SERVICE: Shape = {**_OF_SERVICE, **_strings("Service PeerName")}
CHECK: Shape = {**_strings("Node CheckID Name Status Notes Output ServiceID ServiceName Type"), "ServiceTags": [str]}
HEALTH: Shape = {"Node": NODE, "Service": SERVICE, "Checks": [CHECK]}
MEMBER: Shape = {**_strings("Name Addr"), "Port": int, "Status": int, "Tags": _MAP}
CATALOG_SERVICE: Shape = {
    **_OF_NODE,
    **{f"Service{name}": shape for name, shape in _OF_SERVICE.items()},
    "ServiceName": str,
    "NodeMeta": _MAP,
}
