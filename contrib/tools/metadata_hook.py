"""Hatchling metadata hook of the distribution `mpreg`: it requires the others, from the clone that is installed."""

from pathlib import Path
from runpy import run_path
from typing import Any

from hatchling.metadata.plugin.interface import MetadataHookInterface


class Hook(MetadataHookInterface):
    def update(self, metadata: dict[str, Any]) -> None:
        distributions = run_path(str(Path(self.root, "contrib/tools/distributions.py")))
        located, extras = distributions["located"], self.config["optional-dependencies"]
        metadata["dependencies"] = located([*distributions["DEFAULT"], *self.config["dependencies"]])
        metadata["optional-dependencies"] = {name: located(lines) for name, lines in extras.items()}
