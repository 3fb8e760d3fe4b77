"""All that the stub of a package lists for type checkers is there for programs."""

import os
import re
import subprocess
import sys
from pathlib import Path
from zipfile import ZipFile

import pytest

import mpreg_admin_http
import mpreg_client
import mpreg_core
import mpreg_node

PACKAGES = (mpreg_admin_http, mpreg_client, mpreg_core, mpreg_node)


@pytest.mark.parametrize("package", PACKAGES)
def test_every_import_of_the_stub_is_an_export(package):
    stub = Path(package.__file__).with_suffix(".pyi").read_text(encoding="utf-8")
    assert len(re.findall(r"\bimport\b", stub.partition('"""\n\n')[2])) == len(package._HOME)


@pytest.mark.slow_except_first
@pytest.mark.parametrize(("package", "name"), [(package, name) for package in PACKAGES for name in package._HOME])
def test_every_exported_name_loads_and_is_listed(package, name):
    assert getattr(package, name) is not None
    assert name in dir(package)


@pytest.mark.slow
def test_a_program_in_a_zip_file_finds_them_as_well(tmp_path):
    with ZipFile(tmp_path / "app.zip", "w") as archive:
        for package in (mpreg_client, mpreg_core):
            folder = Path(package.__file__).parent
            for file in folder.rglob("*.py*"):
                archive.write(file, file.relative_to(folder.parent))
    program = "import mpreg_core; print(mpreg_core.Send, mpreg_core.__file__)"
    environment = {**os.environ, "PYTHONPATH": str(tmp_path / "app.zip")}
    said = subprocess.check_output([sys.executable, "-c", program], text=True, cwd=tmp_path, env=environment)
    assert said == f"<class 'mpreg_core.contracts.effects.Send'> {tmp_path}/app.zip/mpreg_core/__init__.py\n"
