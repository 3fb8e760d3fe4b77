"""Running nodes in production: in a program, or by `python -m mpreg.production.start_node`."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from mpreg.production.config import ProductionConfig as ProductionConfig
    from mpreg.production.node import ProductionNode as ProductionNode


def __getattr__(name: str) -> object:
    """The two classes load on first use, because `start_node` must start quickly."""
    if name == "ProductionConfig":
        from mpreg.production.config import ProductionConfig

        return ProductionConfig
    if name == "ProductionNode":
        from mpreg.production.node import ProductionNode

        return ProductionNode
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
