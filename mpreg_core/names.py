"""Names as frames carry them: their bound, endpoints, topics, and the services that mpreg keeps for itself."""

import re
from functools import lru_cache
from ipaddress import ip_address
from typing import Annotated, Literal, NamedTuple, get_args

from msgspec import Meta

from mpreg_core.limits import NAME_CHARACTERS_MAX

type Name = Annotated[str, Meta(max_length=NAME_CHARACTERS_MAX)]
"""A name, id or code in a frame. Its length is bounded, because nodes store many of them."""

Tier = Literal["global", "regional", "local", "cluster"]
"""A node's level. `cluster` is the stored name of a leaf, a plain member below a local hub; the others are hubs."""

TierName = Literal["global", "regional", "local", "leaf"]
"""A tier as people type and read it."""

TIERS: tuple[Tier, ...] = get_args(Tier)

Plane = Literal["gossip", "membership", "consensus", "routing"]
"""A node has a port for each. Clients use that of the routing plane."""

PLANES: tuple[Plane, ...] = get_args(Plane)

SERVICE_CHARACTERS_MAX = 128

INTERNAL = "mpreg."
"""The name prefix of internal services: every node serves them."""

BODY = "body."
"""The prefix of the second name of a service with streamed bodies. It opens a body."""

PARTS = "body-parts."
"""The name prefix of the services that continue open streams and bodies. A draining node still serves them."""

_ID = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}")


def is_id(text: str) -> bool:
    """True if `text` can name a node, instance or region: 1 to 63 letters, digits, `.`, `_` or `-`.

    It begins with a letter or a digit.
    """
    return _ID.fullmatch(text) is not None


def pool_id(tier: str, name: str) -> str:
    """The id of a pool: `global`, `regional:<region>` or `local:<hub id>`. `name` is not used for `global`."""
    return "global" if tier == "global" else f"{tier}:{name}"


_WORD = r"[^.*# \t\n]+"
_TOPIC = re.compile(rf"{_WORD}(\.{_WORD})*")
_PATTERN = re.compile(rf"#|({_WORD}|\*)(\.({_WORD}|\*))*(\.#)?")


def is_topic(text: str) -> bool:
    """True if messages can be published under `text`: words between dots, without `*`, `#` and white space."""
    return _TOPIC.fullmatch(text) is not None


def is_pattern(text: str) -> bool:
    """True if `text` can match topics. `a.>` is refused, too: other systems mean `a.#` by it."""
    return _PATTERN.fullmatch(text) is not None and ">" not in text.split(".")


@lru_cache(maxsize=1024)
def is_address(host: str) -> bool:
    """True for an IP address, and false for a host name."""
    try:
        ip_address(host.partition("%")[0])
    except ValueError:
        return False
    return True


@lru_cache(maxsize=1024)
def is_loopback(host: str) -> bool:
    """True for `localhost` and for a loopback address. Traffic with such a host stays on this machine."""
    return ip_address(host.partition("%")[0]).is_loopback if is_address(host) else host == "localhost"


class Endpoint(NamedTuple):
    """A host name or address, and a port."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


def matches(pattern: str, topic: str) -> bool:
    """True if a topic matches a pattern of words between dots: `*` is one word, a last `#` is any number of them."""
    wanted, words = pattern.split("."), topic.split(".")
    if wanted[-1] == "#":
        wanted.pop()
        words = words[: len(wanted)]
    return len(wanted) == len(words) and all(want in ("*", word) for want, word in zip(wanted, words, strict=True))


def tier_name(tier: str) -> str:
    """The name of a tier in a message."""
    return "leaf" if tier == "cluster" else tier


def stored_tier(name: str) -> str:
    """The name of a tier on the wire, in certificates and in JSON."""
    return "cluster" if name == "leaf" else name
