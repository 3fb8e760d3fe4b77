"""The front pages tell the truth: what is named exists, links lead somewhere."""

import ast
import re
from collections import Counter
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
PAGES = ["README.md", "ARCHITECTURE.md", "CONTRIBUTING.md"]


@pytest.mark.slow
def test_every_module_begins_with_a_docstring():
    paths = [*ROOT.glob("mpreg_core/**/*.py"), *ROOT.glob("plugins/*/mpreg_*/**/*.py")]
    assert len(paths) > 100
    assert [path for path in paths if not ast.get_docstring(ast.parse(path.read_text()))] == []


@pytest.mark.slow_except_first
@pytest.mark.parametrize("page", PAGES)
def test_every_file_that_a_page_names_is_there(page):
    text = re.sub(r"```.*?```", "", (ROOT / page).read_text(), flags=re.DOTALL)
    named = set(re.findall(r"`([\w./-]+\.(?:py|md|toml|ini|txt)|[\w-]+/[\w./-]*)`", text))
    folders = (ROOT, ROOT / "mpreg_core")
    missing = [name for name in sorted(named) if not any((folder / name).exists() for folder in folders)]
    in_plugins = [name for name in missing if list(ROOT.glob(f"plugins/*/*/{name}"))]
    patterns = [name for name in missing if "FAMILY" in name]
    assert [name for name in missing if name not in in_plugins + patterns] == []


@pytest.mark.parametrize("page", PAGES)
def test_every_link_leads_somewhere(page):
    for target in re.findall(r"\]\(([^)#:]+)\)", (ROOT / page).read_text()):
        assert (ROOT / target).exists(), target


def test_no_folder_of_a_distribution_has_over_30_modules():
    paths = [*ROOT.glob("mpreg_core/**/*.py"), *ROOT.glob("plugins/*/mpreg_*/**/*.py")]
    modules = Counter(path.parent.relative_to(ROOT) for path in paths if path.stem != "__init__")
    assert {folder: count for folder, count in modules.items() if count > 30} == {}, "give it folders by topic"
