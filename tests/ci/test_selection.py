"""Which checks `.ci/run` selects for a commit."""

from collections import Counter

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

LEASES = "plugins/mpreg-node/mpreg_node/locks/leases.py"
LINES = "".join(f"line_{number} = {number}\n" for number in range(20))


def files_of(folder, count):
    return {f"tests/{folder}/test_{folder}_{number:02}.py": "" for number in range(count)}


@pytest.mark.slow_except_first
@pytest.mark.parametrize(
    ("changed", "test", "text"),
    [
        (LEASES, "tests/unit/locks/test_it.py", ""),
        ("plugins/mpreg-admin-http/mpreg_admin_http/ui/map.js", "tests/unit/admin_http/test_it.py", ""),
        (LEASES, "tests/other/test_lease_expiry.py", ""),
        (LEASES, "tests/other/test_lock.py", ""),
        (LEASES, "tests/other/test_it.py", "from mpreg_node.locks.leases import Lease"),
        (LEASES, "tests/other/test_it.py", "from mpreg_node.locks import barriers, leases"),
        (LEASES, "tests/sim/test_it.py", ""),
        ("mpreg_core/backoff.py", "tests/swarm/test_it.py", ""),
        ("mpreg_core/frames/__init__.py", "tests/other/test_it.py", "import mpreg_core.frames"),
        ("tests/support/fleets.py", "tests/other/test_it.py", "from fleets import Fleet"),
        ("tests/other/conftest.py", "tests/other/below/test_it.py", ""),
        ("tests/other/test_it.py", "tests/other/test_it.py", ""),
        ("contrib/deploy/alerts.yml", "tests/other/test_it.py", "ROOT / 'alerts.yml'"),
        ("docs/state.md", "tests/tidy/test_it.py", ""),
    ],
)
def test_a_change_selects_its_tests_and_no_others(project, changed, test, text):
    project.commit({changed: "", test: text, "tests/unit/queues/test_jobs.py": "import mpreg_node.locks.leases_old"})
    project.commit({changed: "changed = True\n"})
    assert project.plan("change")["change"] == [test]


@pytest.mark.slow
def test_a_change_selects_the_tests_that_were_committed_with_its_lines(project):
    project.commit({LEASES: LINES})
    fixed = LINES.replace("= 3\n", "= 33\n")
    project.commit({LEASES: fixed, "tests/old/test_early.py": "", "tests/a/test_gone.py": ""})
    project.commit({LEASES: fixed.replace("= 15\n", "= 55\n"), "tests/a/test_late.py": ""})
    project.git("mv", "tests/old", "tests/new")
    project.git("rm", "tests/a/test_gone.py")
    project.commit()
    project.commit({LEASES: LINES.replace("= 15\n", "= 55\n")})
    assert project.plan("change", "--base", "HEAD~1")["change"] == ["tests/new/test_early.py"]


@pytest.mark.slow
def test_the_change_is_that_of_twenty_commits_and_the_working_tree(project):
    project.commit(files_of("a", 3))
    project.commit({"tests/a/test_a_00.py": "old = 1"})
    project.commit({"plugins/mpreg-quorum/machine.py": ""})
    for _ in range(19):
        project.commit()
    project.write({"tests/a/test_a_01.py": "edited = 1", "tests/b/test_untracked.py": ""})
    assert project.plan("change")["change"] == ["model", "tests/a/test_a_01.py", "tests/b/test_untracked.py"]
    assert "tests/a/test_a_00.py" in project.plan("change", "--base", "HEAD~21")["change"]
    assert "model" not in project.plan("change", "--base", "HEAD~19")["change"]


@pytest.mark.slow
def test_the_newest_change_gets_the_budget_first_and_the_rest_is_named(project):
    older, newer = files_of("old", 20), files_of("new", 3)
    project.commit(files_of("a", 20) | older | newer)
    project.commit(dict.fromkeys(older, "changed = 1"))
    project.commit(dict.fromkeys(newer, "changed = 1"))
    plan = project.plan()
    assert plan["change"][:3] == list(newer)
    assert sorted(plan["change"][3:] + plan["over budget"]) == list(older)
    assert len(plan["change"] + plan["rotation"]) == 9
    assert project.plan("--minutes", "60")["over budget"] == []


@pytest.mark.slow
@pytest.mark.parametrize(("model_s", "tests", "has_model"), [(200, 9, True), (300, 9, False), (300, 2, True)])
def test_a_listed_stage_leaves_half_of_the_time_to_the_tests(project, model_s, tests, has_model):
    project.durations["model"] = {"": [model_s]}
    project.commit(files_of("a", 3) | files_of("quorum", tests))
    project.commit({"plugins/mpreg-quorum/machine.py": ""})
    assert ("model" in project.plan()["change"]) == has_model


@pytest.mark.slow
def test_a_short_stage_goes_before_a_long_one_of_a_slightly_newer_change(project):
    stages = (project.root / ".ci/stages.toml").read_text().replace("follows_source = true", 'changes = ["plugins/*"]')
    project.commit(files_of("a", 2) | {".ci/stages.toml": stages})
    project.commit({"plugins/mpreg-quorum/machine.py": ""})
    project.commit({LEASES: ""})
    assert project.plan("change")["change"] == ["model", *files_of("a", 2)]


@pytest.mark.slow
def test_each_check_has_its_turn_and_a_new_test_lengthens_only_the_rotation(project):
    def one_rotation(commits):
        turns = []
        for _ in range(commits):
            project.commit()
            turns.append(project.plan("rotation")["rotation"])
        return turns

    project.commit(files_of("a", 4))
    project.record({"tests/a/test_a_00.py": [100, 100]})
    shards = ["tests/a/test_a_00.py (1 of 2)", "tests/a/test_a_00.py (2 of 2)"]
    assert sorted(check for turn in one_rotation(5) for check in turn) == ["model", *shards, *[*files_of("a", 4)][1:]]
    project.commit(files_of("b", 2))
    turns = one_rotation(7)
    assert len({check for turn in turns for check in turn}) == 8
    assert [len({*turn} - {"model"}) for turn in turns] == [1] * 7


@pytest.mark.slow
def test_a_clone_elsewhere_gets_the_same_plan(project, tmp_path_factory):
    project.commit(files_of("sim", 30) | {LEASES: ""})
    project.commit({LEASES: LINES})
    here, clone = project.run("--plan"), tmp_path_factory.mktemp("clone")
    project.git("clone", "--quiet", ".", str(clone))
    project.root = clone
    assert project.run("--plan") == here


@pytest.mark.slow
def test_a_shallow_clone_is_told_that_its_rotation_stands_still(project, tmp_path_factory):
    project.commit()
    project.commit()
    clone = tmp_path_factory.mktemp("clone")
    project.git("clone", "--quiet", "--depth=1", project.root.as_uri(), str(clone))
    project.root = clone
    assert "git fetch --unshallow" in project.run("--plan")[1]


@pytest.mark.slow
def test_a_merge_is_one_commit_with_the_changes_of_its_branch(project):
    project.commit()
    project.git("switch", "--create", "side")
    project.commit({"plugins/mpreg-quorum/machine.py": ""})
    project.commit()
    project.git("switch", "-")
    project.git("merge", "--no-ff", "--no-edit", "side")
    assert "Commit number 2 " in project.run("--plan")[1]
    assert project.plan("change")["change"] == ["model"]


@pytest.mark.parametrize(("files_s", "expected"), [([40] * 10, 10 + 1 + 100), ([300, 1, 1], 10 + 300)])
def test_workers_share_the_files_of_a_stage_but_not_one_file(tools, files_s, expected):
    checks = tools("checks")
    stage = checks.Stage("tests", "", files=("*",), workers=4, start_s=10)
    assert checks.expected_s(checks.Check(stage, seconds=each) for each in files_s) == expected


@pytest.mark.parametrize(("cases_s", "shards_s"), [([], [0]), ([1, 2], [3]), ([100, 20, 3], [103, 20]), ([500], [500])])
def test_the_cases_of_a_long_file_are_dealt_to_its_shards_in_turn(tools, cases_s, shards_s):
    assert tools("checks").shard_durations(cases_s, is_grouped=False) == shards_s


@settings(suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow], max_examples=40)
@given(data=st.data())
def test_any_suite_keeps_its_budget_and_loses_no_check(tools, data):
    checks, plan = tools("checks"), tools("plan")
    always, command = checks.Stage("always", "", always=True), checks.Stage("command", "")
    tests = checks.Stage("tests", "", files=("*",), workers=4, start_s=10)
    durations = data.draw(st.lists(st.floats(0, 200), min_size=1, max_size=60))
    optional = [checks.Check(tests, f"{number}.py", seconds=each) for number, each in enumerate(durations)]
    optional.append(checks.Check(command, seconds=data.draw(st.floats(0, 200))))
    install = checks.Check(checks.Stage("install", ""), seconds=20)
    suite = checks.Suite(install, [checks.Check(always, seconds=300), *optional], 700, 150)
    some = st.lists(st.sampled_from(optional), unique=True)
    related, first = plan.Related(data.draw(some), data.draw(some)), data.draw(st.integers(0, 10**4))
    turns = Counter()
    for number in range(first, first + len(plan.slices(suite))):
        run = plan.of_commit(suite, number, related)
        assert checks.expected_s(run.reasons) <= 700.001
        assert {*related.stages, *related.tests} <= {*run.reasons, *run.over_budget}
        turns.update(plan.of_commit(suite, number, related, ["rotation"]).reasons.keys() - {install})
    assert turns == Counter(optional)
    parts = plan.parts_of_all(suite)
    assert [check for part in parts for check in part] == suite.checks
    assert max(checks.expected_s([install, *part]) for part in parts) <= 700.001


@pytest.mark.slow_except_first
@pytest.mark.parametrize(
    ("words", "error"),
    [
        (["--base", "nowhere"], "--base: expected a commit of this clone, got 'nowhere'"),
        (["--base=--all"], "--base: expected a commit"),
        (["--all", "--part", "0"], "--part: expected 1 to 1, got 0"),
        (["--part", "1"], "--part does not go with the run of a commit; add --all"),
        (["--all", "--base", "HEAD"], "--base does not go with --all"),
        (["--failed", "model"], "NAME does not go with --failed"),
        (["--failed"], "expected an earlier run"),
        (["--minutes", "0"], "expected a number above 0"),
        (["modle"], r"stages \(install, quick, model\).* got 'modle'"),
    ],
)
def test_a_wrong_command_line_is_refused(project, tools, words, error):
    project.commit()
    with pytest.raises(tools("__main__").UsageError, match=error):
        project.run(*words)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "old", "new", "error"),
    [
        ("stages.toml", "follows_source", "follow_source", "stages.toml: expected .*'follow_source'"),
        ("stages.toml", "run_minutes", "minutes", "stages.toml: expected .*no 'run_minutes'"),
        ("stages.toml", "[stages.model]", "[stages.model", "stages.toml: expected .*line"),
        ("stages.toml", '["plugins/mpreg-quorum/*"]', '"plugins/*"', "stages.model.changes: expected a list"),
        ("stages.toml", "always = true", 'always = "false"', "stages.install.always: expected true or false"),
        ("stages.toml", "follows_source = true", "workers = 0", "stages.slow.workers: expected .* above 0, got 0"),
        ("stages.toml", "touch model-ran", "", "stages.model.command: expected a string that is not empty"),
        ("durations.json", '"slow"', "<<<<<<<", "durations.json: expected JSON.*line 1"),
    ],
)
def test_a_mistake_in_a_file_is_named(project, tools, name, old, new, error):
    project.commit()
    file = project.root / ".ci" / name
    file.write_text(file.read_text().replace(old, new))
    with pytest.raises(tools("checks").FileError, match=error):
        project.run("--plan")
