"""`.ci/run`: selects the checks of a commit, runs them, and reports. It needs only the standard library.

A stage is a command in `.ci/stages.toml`. A check is the smallest thing that a run can select: a test file, a shard of
a long test file, a seed, or a whole stage that lists no test files. Read the modules in this order:

    checks.py      the stages, their checks, and the recorded durations
    history.py     what git says: the changed files, and the commit's number
    relevance.py   which checks belong to a changed file
    plan.py        what fits into the budget; the rotation; the parts of `--all`
    execution.py   runs a stage
    failures.py    what `--failed` runs
    report.py      the tables
"""
