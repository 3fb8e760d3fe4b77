"""The pages for newcomers, followed from top to bottom with real nodes, do and print what they say."""

import re

import pytest
from reader import PAGES, ROOT, Reader

pytestmark = pytest.mark.slow


@pytest.mark.integration
@pytest.mark.timeout(600)  # a page has dozens of commands, each with a timeout of its own
@pytest.mark.parametrize("page", PAGES)
def test_a_newcomer_gets_what_the_page_shows(page, tmp_path):
    Reader(tmp_path).follow((ROOT / page).read_text(encoding="utf-8"))


@pytest.mark.integration
def test_the_balancer_of_the_readme_conforms_and_its_commands_run(tmp_path):
    page, reader = (ROOT / "README.md").read_text(encoding="utf-8"), Reader(tmp_path)
    section = page.partition("## Every strategy is a plugin")[2].partition("\n## ")[0]
    reader.follow(section)
    installed = tmp_path / "least_busy-1.dist-info"
    installed.mkdir()
    (installed / "METADATA").write_text("Name: least-busy\nVersion: 1\n")
    (installed / "entry_points.txt").write_text("[mpreg.v1]\nleast_busy = least_busy\n")
    (tmp_path / "requests.csv").write_text("arrival,cost\n0,1\n0.5,1\n")
    reader.env["PYTHONPATH"] = str(tmp_path)
    demo, simulate = re.findall(r"`(mpreg [^`]*least_busy)`", section)
    for command in ("mpreg plugins check least_busy", f"{demo} --duration 0 --api-port 0", simulate):
        code, printed = reader.run(command)
        assert code == 0, printed
