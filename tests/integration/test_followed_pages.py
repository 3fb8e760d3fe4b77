"""The pages for newcomers, followed from top to bottom with real nodes, do and print what they say."""

import pytest
from reader import PAGES, ROOT, Reader

pytestmark = pytest.mark.slow


@pytest.mark.integration
@pytest.mark.timeout(600)  # a page has dozens of commands, each with a timeout of its own
@pytest.mark.parametrize("page", PAGES)
def test_a_newcomer_gets_what_the_page_shows(page, tmp_path):
    Reader(tmp_path).follow((ROOT / page).read_text(encoding="utf-8"))
