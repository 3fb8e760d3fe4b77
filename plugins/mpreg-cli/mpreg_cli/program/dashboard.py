"""The node's dashboard in one file, which shows simulated runs or a recording instead of a node.

Its files are those of the distribution mpreg-admin-http. Everything is put into the page, so it needs nothing else, and
a browser opens it from a disk.
"""

import json
import re
from base64 import b64encode
from collections.abc import Sequence
from importlib.resources import files
from importlib.resources.abc import Traversable
from importlib.util import find_spec

from mpreg_core import Json

_HOME = "mpreg_admin_http"
_LAND = "vendor/world-atlas-2.0.2/land-110m.json"


def is_installed() -> bool:
    """True if the dashboard's files are there."""
    return find_spec(_HOME) is not None


def in_one_file(runs: Sequence[Json], figures: str) -> str:
    """The page with these recordings, and with HTML that is shown below them."""
    folder = files(_HOME) / "ui"

    def text(path: str) -> str:
        return folder.joinpath(path).read_text(encoding="utf-8")

    page = text("index.html")
    page = re.sub(r'<link rel="icon"[^>]*>\n', "", page)
    page = re.sub(r'<link rel="stylesheet" href="ui/(.+?)">', lambda at: f"<style>{text(at[1])}</style>", page)
    page = re.sub(r'<script defer src="ui/(.+?)"></script>', lambda at: _script(text(at[1])), page)
    page = re.sub(r"Times are UTC\.", "Times count from the start.", page)
    data = _data("runs", runs) + _data("land", json.loads(text(_LAND)))
    start = data + _modules(folder) + _script('import "ui/run.js";', kind="module")
    page = page.replace('<script type="module" src="ui/main.js"></script>', start)
    return page.replace("</main>", f'</main><section id="figures">{figures}</section>')


def _script(code: str, kind: str = "text/javascript") -> str:
    """A script in the page. Nothing in it may look like its end."""
    safe = code.replace("</script", "<\\/script")
    return f'<script type="{kind}">{safe}</script>'


def _data(name: str, value: Json) -> str:
    safe = json.dumps(value, separators=(",", ":")).replace("<", "\\u003c")
    return f'<script type="application/json" id="{name}">{safe}</script>'


def _modules(folder: Traversable) -> str:
    """The modules as an import map. A page that comes from a disk may import no other files."""
    found = {}
    for file in sorted(folder.iterdir(), key=lambda each: each.name):
        if file.name.endswith(".js"):
            code = re.sub(r'from "\./', 'from "ui/', file.read_text(encoding="utf-8"))
            found[f"ui/{file.name}"] = "data:text/javascript;base64," + b64encode(code.encode()).decode()
    return _script(json.dumps({"imports": found}), kind="importmap")
