"""The pages for newcomers, followed from top to bottom with real nodes, do and print what they say."""

import re
import shutil

import pytest
from reader import MODEL_PAGE, PAGES, ROOT, Reader, same

pytestmark = pytest.mark.slow

SIMULATION = "## Simulate your own trace"


@pytest.mark.integration
@pytest.mark.timeout(600)  # a page has dozens of commands, each with a timeout of its own
@pytest.mark.parametrize("page", PAGES)
def test_a_newcomer_gets_what_the_page_shows(page, tmp_path):
    Reader(tmp_path).follow((ROOT / page).read_text(encoding="utf-8"))


@pytest.mark.integration
def test_the_bar_of_a_slow_command_is_no_part_of_what_it_prints(tmp_path):
    (tmp_path / "slow.py").write_text(
        "from threading import Event\n"
        "from mpreg_cli.program import progress_bar\n"
        "shown, line_of = Event(), progress_bar.line_of\n"
        "progress_bar.AFTER_S, progress_bar.line_of = 0, lambda *given: shown.set() or line_of(*given)\n"
        "print('before')\n"
        "with progress_bar.waiting('restoring'):\n"
        "    shown.wait()\n"
        "print('after')\n"
    )
    _, printed = Reader(tmp_path).run("python slow.py")
    assert "restoring" in printed
    assert same(printed, "before after")


@pytest.mark.integration
@pytest.mark.timeout(900)
def test_a_real_model_answers_both_sdks_and_a_rolling_restart_loses_no_generation(tmp_path):
    for module in ("gguf", "huggingface_hub", "openai"):
        pytest.importorskip(module, reason=f"{module} is not installed (dependency group models)")
    for program in ("llama-server", "node"):
        if shutil.which(program) is None:
            pytest.skip(f"{program} is not installed")
    if not (modules := ROOT / ".tox/ci/node_modules").joinpath("openai").exists():
        pytest.skip("npm's openai is not installed: .ci/install does that")
    (tmp_path / "node_modules").symlink_to(modules)
    shutil.copy(ROOT / "contrib/examples/to_gguf.py", tmp_path)
    Reader(tmp_path).follow((ROOT / MODEL_PAGE).read_text(encoding="utf-8").partition(SIMULATION)[0])
    shown = (tmp_path / "terminal-6").read_text()
    assert shown.count(" tokens\n") >= 12, shown
    assert shown.rstrip().endswith("KeyboardInterrupt"), shown


@pytest.mark.integration
@pytest.mark.timeout(600)
def test_the_trace_of_the_model_page_gives_its_figures(tmp_path):
    Reader(tmp_path).follow((ROOT / MODEL_PAGE).read_text(encoding="utf-8").partition(SIMULATION)[2])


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
