"""What git says about a clone: its files, the changed ones, and the number of its commit."""

import re
import subprocess
from dataclasses import dataclass
from pathlib import Path

COMMITS = 20
"""Without a base, a change is what so many commits have changed."""


class GitError(Exception):
    """git refused a command. The text is git's own."""


def git(root: Path, *words: str) -> str:
    done = subprocess.run(
        ["git", "--literal-pathspecs", *words], cwd=root, capture_output=True, text=True, errors="replace", check=False
    )
    if done.returncode:
        raise GitError(done.stderr.strip())
    return done.stdout


def _paths(root: Path, command: str, *words: str) -> list[str]:
    return [path for path in git(root, command, "-z", *words).split("\0") if path]


def files(root: Path) -> list[str]:
    """The files of the working tree that git does not ignore."""
    listed = _paths(root, "ls-files", "--cached", "--others", "--exclude-standard")
    return sorted({path for path in listed if (root / path).is_file()})


def number(root: Path) -> int:
    """The position of the commit on its branch. The next commit has the next number, also if it is a merge."""
    return int(git(root, "rev-list", "--count", "--first-parent", "HEAD"))


def is_shallow(root: Path) -> bool:
    return git(root, "rev-parse", "--is-shallow-repository").strip() == "true"


@dataclass(frozen=True)
class Change:
    """What has changed since a base.

    `ages` has each changed path, with the number of changes since its last one: 0 for the newest. `start` is the commit
    before the first of the `commits`. The uncommitted files count as one more change.
    """

    start: str
    commits: int
    uncommitted: int
    ages: dict[str, int]


def change_since(root: Path, base: str | None) -> Change:
    span = [f"--max-count={COMMITS}", "HEAD"] if base is None else ["--end-of-options", f"{base}..HEAD"]
    commits = git(root, "rev-list", "--first-parent", "--min-parents=1", *span, "--").split()
    uncommitted = _changed(root, "HEAD") + _paths(root, "ls-files", "--others", "--exclude-standard")
    ages: dict[str, int] = {}
    for age, paths in enumerate(filter(None, [uncommitted, *(_changed(root, f"{it}^", it) for it in commits)])):
        ages = dict.fromkeys(paths, age) | ages
    return Change(f"{commits[-1]}^" if commits else "HEAD", len(commits), len(uncommitted), ages)


def _changed(root: Path, *commits: str) -> list[str]:
    return _paths(root, "diff", "--name-only", "--no-renames", *commits, "--")


def origins(root: Path, start: str, path: str) -> set[str]:
    """The commits that wrote the lines of a file which have changed since `start`, or the lines beside those."""
    options = ("--unified=1", "--no-renames", "--no-color", "--no-ext-diff", "--diff-algorithm=myers")
    hunks = re.findall(r"^@@ -([1-9]\d*)(?:,(\d+))? ", git(root, "diff", *options, start, "--", path), re.MULTILINE)
    if not hunks:  # the file is new, or is as it was
        return set()
    ranges = [f"-L{first},+{count or 1}" for first, count in hunks]
    blame = git(root, "blame", "--incremental", "--ignore-revs-file=", *ranges, start, "--", path)
    return set(re.findall(r"^([0-9a-f]{40,}) ", blame, re.MULTILINE))


def written_by(root: Path, commit: str) -> list[str]:
    """The paths that a commit has added or edited. Those that it only moved are not among them."""
    return _paths(root, "diff-tree", "-r", "--no-commit-id", "--name-only", "-M100%", "--diff-filter=AM", commit)


def added_lines(root: Path, commit: str, path: str) -> list[str]:
    """The lines that a commit has added to a file."""
    patch = git(root, "diff-tree", "--patch", "--unified=0", "--output-indicator-new=>", commit, "--", path)
    return re.findall(r"^>(.*)", patch, re.MULTILINE)
