"""Log lines with fields: each says which node runs in this program, whatever formats the log."""

import logging
from typing import Any

from mpreg.production.node import running_node
from mpreg_core import InvalidInputError, NotFoundError


class StructuredLogger(logging.LoggerAdapter[logging.Logger]):
    """`StructuredLogger(__name__).info("Node started", extra={"region": "us-east"})`.

    The fields of `extra` follow the message, as `region=us-east`. The id, region and tier of the node that runs in this
    program are among them unless `extra` has others.
    """

    def __init__(self, name: str) -> None:
        super().__init__(logging.getLogger(name), {})

    def log(self, level: int, msg: object, *args: object, **kwargs: Any) -> None:
        """Write a line. The fields are on the record as well, for formatters that write JSON."""
        if self.isEnabledFor(level):
            fields = {**_node(), **(kwargs.pop("extra", None) or {})}
            told = "".join(f" {name}={value}" for name, value in fields.items())
            if args:  # `logging` puts them in, and reports a wrong format without harm to the program
                told = told.replace("%", "%%")
            kwargs["stacklevel"] = kwargs.get("stacklevel", 1) + 1
            self.logger.log(level, f"{msg}{told}", *args, extra=fields, **kwargs)


def _node() -> dict[str, object]:
    """The node that runs here; nothing if none does, or several."""
    try:
        node = running_node().api.status().node
    except NotFoundError, InvalidInputError:
        return {}
    return {"node_id": node.id, "region": node.region, "hub_tier": node.hub_tier}
