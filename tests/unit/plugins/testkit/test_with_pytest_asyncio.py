"""The fixtures in a project that uses pytest-asyncio."""

import os
import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

pytest.importorskip("pytest_asyncio")

TESTS = """
import asyncio

import pytest
import pytest_asyncio


async def loop_id(request):
    return id(asyncio.get_running_loop())


@pytest_asyncio.fixture
async def served(mpreg_client):
    await mpreg_client.serve("loop", loop_id)
    return await loop_id(None)


@pytest.mark.asyncio
async def test_fixture_handler_and_test_share_a_loop(served, mpreg_client):
    assert served == (await mpreg_client.request("loop", None)).payload == await loop_id(None)


@pytest.mark.asyncio(loop_scope="module")
async def test_on_a_wider_loop(mpreg_client):
    await mpreg_client.serve("loop", loop_id)
    assert (await mpreg_client.request("loop", None)).payload == await loop_id(None)


async def test_without_a_mark(mpreg_client):
    assert (await mpreg_client.request("mpreg.echo", 1)).payload == 1
"""

SETTINGS = """
[pytest]
filterwarnings = error
asyncio_mode = {mode}
asyncio_default_test_loop_scope = {scope}
asyncio_default_fixture_loop_scope = {scope}
"""


@pytest.mark.parametrize(
    ("mode", "scope", "passed"),
    [("auto", "function", 3), ("auto", "session", 3), ("strict", "function", 4)],
    ids=["auto", "one loop", "strict, where anyio runs the unmarked test on both backends"],
)
def test_the_client_runs_on_the_loop_of_its_test(tmp_path, mode, scope, passed):
    (tmp_path / "test_project.py").write_text(TESTS)
    (tmp_path / "pytest.ini").write_text(SETTINGS.format(mode=mode, scope=scope))
    env = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    command = sys.executable, "-m", "pytest", "-q"
    done = subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert f"{passed} passed in" in done.stdout
