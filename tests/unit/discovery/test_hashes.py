"""A required plugin may have to consist of certain files. If they differ, nothing of it is imported."""

import base64
import sys
from hashlib import sha256
from importlib import metadata

import pytest

from mpreg_core.errors import PluginError
from mpreg_node.plugins.discovery import load_plugins
from mpreg_node.plugins.hashes import hash_of

SOURCE = "from mpreg_core import hookimpl\n@hookimpl\ndef mpreg_services():\n    return []\n"
INFO = "dist_a-1.0.dist-info"
FILES = {
    "hashed_a/__init__.py": "",
    "hashed_a/plugin.py": SOURCE,
    f"{INFO}/METADATA": "Metadata-Version: 2.1\nName: dist-a\nVersion: 1.0\n",
    f"{INFO}/entry_points.txt": "[mpreg.v1]\na = hashed_a.plugin\n",
}
BY_INSTALLERS = {
    f"{INFO}/INSTALLER": "uv",
    "../bin/a": "#!/here/python",
    "hashed_a/__pycache__/plugin.cpython-311.pyc": "    \0   ",
}


@pytest.fixture
def installed(tmp_path, monkeypatch):
    """`installed(files, listed)` writes files and a RECORD with those that are `listed`; gives the entry point."""
    monkeypatch.syspath_prepend(tmp_path / "lib")

    def install(files, listed=None):
        rows = [f"{INFO}/RECORD,,", "hashed_a/__pycache__/plugin.cpython-311.pyc,,"]
        for name, text in files.items():
            file = tmp_path / "lib" / name
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(text)
            digest = base64.urlsafe_b64encode(sha256(text.encode()).digest()).decode().rstrip("=")
            rows += [f"{name},sha256={digest},{len(text)}"] if listed is None or name in listed else []
        (tmp_path / "lib" / INFO / "RECORD").write_text("\n".join(rows))
        (distribution,) = metadata.distributions(path=[str(tmp_path / "lib")])
        return distribution.entry_points["a"]

    yield install
    for name in [name for name in sys.modules if name.startswith("hashed_a")]:
        del sys.modules[name]


def test_the_hash_is_that_of_the_files_whoever_installed_them(installed):
    covered = sorted(set(FILES) - {f"{INFO}/METADATA"})
    lines = "".join(f"{sha256(FILES[name].encode()).hexdigest()}  {name}\n" for name in covered)
    expected = f"sha256:{sha256(lines.encode()).hexdigest()}"
    assert hash_of(installed(FILES)) == expected
    assert hash_of(installed(FILES | BY_INSTALLERS)) == expected


CHANGES = {
    "its module": {"hashed_a/plugin.py": SOURCE + "\n"},
    "the module it names": {f"{INFO}/entry_points.txt": FILES[f"{INFO}/entry_points.txt"] + "\n"},
    "a package in front of a module": {"hashed_a/plugin/__init__.py": SOURCE},
    "a compiled file that counts whatever its source": {"hashed_a/__pycache__/plugin.cpython-311.pyc": "    \1   "},
}


@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.parametrize("is_listed", [True, False])
def test_a_plugin_with_other_files_than_required_stops_the_start_and_is_not_imported(installed, change, is_listed):
    known = hash_of(installed(FILES))
    entry = installed(FILES | CHANGES[change], listed=None if is_listed else FILES)
    with pytest.raises(PluginError) as caught:
        load_plugins(env={}, entry_points=[entry], require=[f"dist-a==1.0 {known}"])
    assert "plugin a (dist-a 1.0): it was not imported" in str(caught.value)
    assert f"expected files with the hash {known}, got {hash_of(entry)}. Install the files" in str(caught.value)
    assert not any(name.startswith("hashed_a") for name in sys.modules)


def test_a_plugin_with_the_required_files_is_loaded(installed):
    entry = installed(FILES)
    plugins = load_plugins(env={}, entry_points=[entry], require=[f"Dist.A>=1,<2 {hash_of(entry)}"])
    assert [plugin.found.name for plugin in plugins.loaded] == ["a"]


def test_a_plugin_that_nobody_installed_has_no_hash():
    assert hash_of(None) is None
    assert hash_of(metadata.EntryPoint("a", "os", "mpreg.v1")) is None


def test_an_editable_plugin_has_no_hash_because_its_record_does_not_list_its_code(installed):
    entry = installed(FILES, listed=(f"{INFO}/entry_points.txt",))
    assert hash_of(entry) is None
    with pytest.raises(PluginError, match=r"got none, because its RECORD does not list its code\. Install it from a"):
        load_plugins(env={}, entry_points=[entry], require=[f"dist-a sha256:{'0' * 64}"])
    assert "hashed_a" not in sys.modules


def test_a_file_that_is_gone_changes_the_hash(installed, tmp_path):
    entry = installed(FILES)
    known = hash_of(entry)
    (tmp_path / "lib/hashed_a/__init__.py").unlink()
    assert hash_of(entry) not in (known, None)
