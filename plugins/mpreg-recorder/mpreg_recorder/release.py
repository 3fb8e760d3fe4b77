"""Identifies the code that runs here: a digest of its source, and the commit that it was installed from."""

import hashlib
import json
from contextlib import suppress
from functools import cache
from importlib.metadata import PackageNotFoundError, distribution, entry_points
from importlib.util import find_spec
from pathlib import Path

BASE_PACKAGES = ("mpreg_client", "mpreg_core", "mpreg_node")
"""Every node consists of these, whichever plugins it has."""

DIGEST_DIGITS = 12


@cache
def build_digest() -> str:
    """Return a digest of the source of the base packages and of mpreg's installed plugins.

    Two installs of the same code have the same digest, wherever they lie and whichever strategies they run.
    """
    plugins = (each.module.partition(".")[0] for each in entry_points(group="mpreg.v1"))
    digest = hashlib.sha256()
    for package in sorted({*BASE_PACKAGES, *(name for name in plugins if name.startswith("mpreg_"))}):
        spec = find_spec(package)
        for folder in map(Path, (spec and spec.submodule_search_locations) or ()):
            for file in sorted(folder.rglob("*.py")):
                with suppress(OSError):  # an upgrade may be under way
                    digest.update(b"%b\0%b\0" % (bytes(file.relative_to(folder.parent)), file.read_bytes()))
    return digest.hexdigest()[:DIGEST_DIGITS]


@cache
def installed_commit() -> str:
    """Return the commit if mpreg was installed from a git URL (PEP 610), else an empty string."""
    try:
        return str(json.loads(distribution("mpreg").read_text("direct_url.json") or "{}")["vcs_info"]["commit_id"])
    except PackageNotFoundError, KeyError, ValueError:
        return ""
