"""An earlier release of mpreg, taken from git, for processes that run it beside this one."""

import io
import os
import subprocess
import tarfile
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]


def environment_of(commit, folder):
    """The variables with which a Python process imports that release. Skips the test if git does not have it."""
    try:
        words = ("git", "-C", str(ROOT), "archive", commit, "mpreg_core", "plugins", "contrib")
        archive = subprocess.run(words, capture_output=True, check=True).stdout
    except (OSError, subprocess.CalledProcessError):
        pytest.skip(f"git does not have the release {commit} here")
    with tarfile.open(fileobj=io.BytesIO(archive)) as files:
        files.extraction_filter = getattr(tarfile, "data_filter", None)
        files.extractall(folder)
    paths = (folder, *sorted(folder.glob("plugins/*")), *sorted(folder.glob("contrib/mpreg*")))
    return {"PYTHONPATH": os.pathsep.join(map(str, paths)), "PYTHONSAFEPATH": "1"}
