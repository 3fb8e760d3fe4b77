"""The payloads that the programs exchange. mpreg checks them against these types."""

from dataclasses import dataclass
from typing import Literal


@dataclass
class Order:
    id: str
    customer: str
    drinks: list[str]


@dataclass
class Bill:
    cents: int
    version: str


@dataclass
class Progress:
    stage: Literal["brewing", "ready"]
    barista: str


def progress_key(tenant: str, order_id: str) -> str:
    return f"orders/{tenant}/{order_id}"
