"""Hatchling metadata hook: installed alone from a clone, the client takes the core from the same clone."""

import os
from pathlib import Path
from runpy import run_path
from typing import Any

from hatchling.metadata.plugin.interface import MetadataHookInterface


class Hook(MetadataHookInterface):
    def update(self, metadata: dict[str, Any]) -> None:
        tools = Path(self.root).parents[1] / "contrib/tools/distributions.py"  # an sdist does not have it
        # uv finds the core by `tool.uv.sources`. It refuses a direct reference in what is already installed.
        is_uv = "UV" in os.environ and "PIP_BUILD_TRACKER" not in os.environ
        locate = run_path(str(tools))["located"] if tools.exists() and not is_uv else list
        metadata["dependencies"] = locate(self.config["dependencies"])
