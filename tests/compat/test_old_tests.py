"""The last two releases' own tests pass with the head's code, and with their own client at the head's hubs.

`tests/support/public_tests.py` selects the tests, and `tests/support/old_tests.py` runs them. `must_fail/COMMIT.toml`
lists those that fail, each with its reason. If a program would fail too, fix the head instead.
"""

import fcntl
import pickle
import re
from collections import Counter

import pytest
from releases import HEAD, RELEASES, install

pytestmark = [pytest.mark.compat, pytest.mark.timeout(3600)]

TESTED = RELEASES[-2:]
MODES = ("new-code", "old-client")
SHARDS = 24
PUBLIC_TESTS_MIN = 200
"""Each release has more, also in the folders of the part. With fewer, the selection is broken."""


@pytest.fixture(scope="session")
def old_tests():
    """The module, which only these tests need to import."""
    import old_tests

    return old_tests


@pytest.fixture(scope="session")
def suite_of(old_tests, pytestconfig, tmp_path_factory):
    """Return the suite of a release. The first worker that needs it prepares it for all."""
    base = tmp_path_factory.getbasetemp()
    shared = base.parent if hasattr(pytestconfig, "workerinput") else base
    at = pytestconfig.option.old_tests_at
    folders = old_tests.PART_FOLDERS if pytestconfig.option.old_tests_part else ("",)

    def once(name, make):
        file = shared / f"{name}.pickle"
        with file.with_suffix(".lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not file.exists():
                file.write_bytes(pickle.dumps(make(tmp_path_factory.mktemp(name))))
        return pickle.loads(file.read_bytes())  # noqa: S301  # written above

    def suite_of(commit):
        if pytestconfig.option.old_tests_part and commit != RELEASES[-1]:
            pytest.skip("the part has only the last release")
        subject = once("subject", lambda folder: install(at, folder)) if at else HEAD
        return once(f"tests-{commit}", lambda folder: old_tests.prepare(commit, subject, folder, folders))

    return suite_of


@pytest.mark.parametrize("commit", TESTED)
def test_the_selection_is_wide_and_has_each_listed_test(old_tests, suite_of, commit, record_property):
    suite = suite_of(commit)
    assert len(suite.tests["new-code"]) >= PUBLIC_TESTS_MIN
    assert any(suite.part.values())
    assert all(suite.tests[mode] for mode in MODES)
    for entry in old_tests.must_fail(commit):
        if entry.test.startswith(suite.folders):
            for mode in entry.modes:
                assert old_tests.function_of(entry.test) in suite.tests[mode], (
                    f"{entry.test} is listed, but does not run"
                )
    record_property(f"{commit}, functions selected", {mode: len(tests) for mode, tests in suite.tests.items()})
    record_property(f"{commit}, functions left out", dict(Counter(f"({why})" for why in suite.left_out.values())))


@pytest.mark.parametrize("commit", TESTED)
@pytest.mark.parametrize("shard", range(SHARDS))
@pytest.mark.parametrize("mode", MODES)
def test_only_the_listed_tests_fail(
    old_tests, suite_of, commit, mode, shard, request, tmp_path_factory, record_property
):
    suite, option = suite_of(commit), request.config.option
    tests = (suite.part if option.old_tests_part else suite.tests)[mode]
    tests = [name for name in tests if re.search(option.old_tests_match, name)]
    files = sorted({*map(old_tests.file_of, tests)})[shard::SHARDS]  # the tests of a file share their nodes
    tests = [name for name in tests if old_tests.file_of(name) in files]
    if not tests:
        pytest.skip("no test is in this shard")
    listed = [it for it in old_tests.must_fail(commit) if mode in it.modes and old_tests.function_of(it.test) in tests]
    folder = tmp_path_factory.mktemp(f"{commit}-{mode}-{shard}-")
    result = old_tests.run(suite, mode, tests, listed, folder)
    record_property(f"{commit}, {mode}, cases", dict(result.counts(listed)))
    for name, case in result.cases.items():
        if case["outcome"] == "flaky":
            record_property(f"FLAKY {commit} {name}", {f"failure, then two passes\n{case['text'][-3000:]}": 1})
    if problems := [*old_tests.gaps(result, suite, mode, tests), *old_tests.surprises(result, listed)]:
        pytest.fail("\n\n".join([*problems, f"pytest's output is in {folder / 'pytest.log'}"]), pytrace=False)
