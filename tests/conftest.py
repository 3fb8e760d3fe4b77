"""What holds for all tests: neither a busy machine nor strange output is a reason to fail."""

import gc
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from hypothesis import HealthCheck, settings
from patching import patchers
from virtual_clock import skipping_clock, virtual_clock  # noqa: F401  # fixtures

settings.register_profile("any machine", deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("any machine")

GARBAGE_MIN = 200_000
"""After so many new objects, Python looks for garbage. By default it does so after 700, and again and again."""

gc.disable()  # until all tests are found: modules and tests are no garbage


def pytest_configure(config: pytest.Config) -> None:
    """Let each worker begin with other files: pytest compiles each file once, and its neighbours find it ready."""
    worker = getattr(config, "workerinput", None)
    if worker is not None and config.args == config.getini("testpaths"):
        files = sorted(str(file) for folder in config.args for file in Path(folder).rglob("test_*.py"))
        begin = len(files) * int(worker["workerid"].removeprefix("gw")) // worker["workercount"]
        config.args = files[begin:] + files[:begin]


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Apply `slow_except_first`, and give all workers the tests in the same order."""
    seen = set()
    for item in items:
        if item.get_closest_marker("slow_except_first"):
            function = item.nodeid.partition("[")[0]
            if function in seen:
                item.add_marker(pytest.mark.slow)
            seen.add(function)
    if hasattr(config, "workerinput"):
        items.sort(key=lambda item: item.path)


@pytest.hookimpl(tryfirst=True)
def pytest_runtestloop() -> None:
    """Look for garbage only among what the tests make. Simulated federations then need a tenth less time."""
    gc.freeze()
    gc.set_threshold(GARBAGE_MIN)
    gc.enable()


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup() -> None:
    """Run a collection that is half due before the test. Within it, a pause of up to seconds would expire timeouts."""
    for generation in (2, 1, 0):
        if 2 * gc.get_count()[generation] >= gc.get_threshold()[generation] > 0:
            gc.collect(generation)
            return


@pytest.fixture(scope="session", autouse=True)
def own_temporary_root(tmp_path_factory: pytest.TempPathFactory) -> Generator[None]:
    """Keep a pytest that a test starts from deleting the directories of earlier runs, within that test's timeout."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PYTEST_DEBUG_TEMPROOT", str(tmp_path_factory.mktemp("nested")))
        yield


@pytest.fixture(scope="module", autouse=True)
def _state_directory_of_module() -> Generator[None]:
    """Keep the hubs without a `node.data_dir` out of the user's home, and away from the data of other tests."""
    with _new_state_directory():
        yield


@pytest.fixture(autouse=True)
def _state_directory_of_test() -> Generator[None]:
    with _new_state_directory():
        yield


@contextmanager
def _new_state_directory() -> Generator[None]:
    with TemporaryDirectory(ignore_cleanup_errors=True) as folder, pytest.MonkeyPatch.context() as patch:
        patch.setenv("XDG_STATE_HOME", folder)
        patch.delenv("STATE_DIRECTORY", raising=False)  # the runner of CI may be a service of systemd
        yield


@pytest.fixture
def monkeypatch(monkeypatch: pytest.MonkeyPatch) -> Generator[pytest.MonkeyPatch]:
    """As in pytest. From now on, this test gets no copy of a federation, and leaves none to other tests."""
    patchers.append(monkeypatch)
    yield monkeypatch
    patchers.pop()


@pytest.fixture
def no_collector() -> Generator[None]:
    """Only what nothing refers to is freed. In a real node, old garbage with a cycle may stay for hours."""
    gc.disable()
    yield
    gc.enable()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Spell out what is no UTF-8 in a test's output: processes that run tests side by side cannot send it."""
    report = yield
    report.sections = [(name, text.encode(errors="backslashreplace").decode()) for name, text in report.sections]
    return report
