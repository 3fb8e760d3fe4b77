"""`mpreg restore`: restores a pool from a backup."""

import time
from collections import Counter
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Annotated, Any

import typer

from mpreg_cli.common.confirmation import sure
from mpreg_cli.common.http import Answer, NodeHttp, Refused, reaching
from mpreg_cli.common.options import API_URL, ApiOption, TokenOption, YesOption
from mpreg_cli.operate.copyfile import CheckedBackup, open_checked
from mpreg_cli.program.exits import NO, fail, say
from mpreg_cli.program.progress_bar import waiting
from mpreg_cli.program.text import clean

AGREE_S = 120.0
"""Time for the other members to take the backup."""

CONFLICT = 409
"""The HTTP status if the external consensus system of a pool is unavailable."""

LOOK_S = 0.5
PUT_S = 60.0


def command(
    file: Annotated[str, typer.Argument(metavar="FILE", help="A file from `mpreg backup`.", show_default=False)],
    yes: YesOption = False,
    api: ApiOption = API_URL,
    token: TokenOption = "",
) -> None:
    """Restore a pool from a backup. Any newer state of its members is lost. Asks to confirm.

    If it is interrupted, the pool has part of the backup: run the same command again.

    Example: mpreg restore global.backup
    """
    with open_checked(Path(file)) as backup, reaching(api, token) as node:
        copy = backup.copy
        if not copy.complete:
            say(f"mpreg: a quorum or a member was missing at this backup, so it may lack keys; it has {copy.total}")
        _check_members(node, copy.pool)
        is_ours = _is_of_this_federation(node, backup)
        with waiting(f"checking {file}"):
            removed = _check_content(node, backup)
        for queue, pattern in removed:
            say(clean(f"mpreg: the restore removes the binding of queue {queue} to {pattern}: bind it again later"))
        sure(f"Restore {copy.pool} to the backup of {copy.taken}? All newer data is lost.", yes=yes)
        with waiting(f"restoring {copy.pool}"):
            try:
                for part in backup.parts("access") if is_ours else ():  # first, so that no revoked caller gets the data
                    _step(node, copy.pool, "access", **part)
                epoch = _restore(node, backup)
            except BaseException as error:
                if not (isinstance(error, Refused) and error.code == "conflict"):
                    say(f"mpreg: {copy.pool} may now have only part of the backup: run the same command again")
                raise
            others = _wait(node, copy.pool)
            _step(node, copy.pool, "put", epoch=epoch)  # it is refused if another restore has replaced any key
    jobs = f" and {copy.jobs} jobs" if copy.jobs else ""
    say(f"mpreg: {copy.pool} is restored to the backup of {copy.taken}, with {copy.total} keys{jobs}")
    if is_ours:
        say(f"mpreg: revocations and roles from after {copy.taken} are missing if all disks were lost: set them again")
    failed = [name for name, why in others.items() if why == "failed"]
    if failed:
        say(f"mpreg: unreachable members restore the backup when they return: {', '.join(failed)}")
    if late := {name: why for name, why in others.items() if why != "failed"}:
        reasons = "; ".join(f"{name}: {why}" for name, why in late.items())
        fail(f"after {AGREE_S:.0f} s, members still differ from the backup: {reasons}; `mpreg doctor` may show why", NO)


def _check_members(node: NodeHttp, pool: str) -> None:
    """Report absent members and the state of the quorum. Exit if a member does not support restores."""
    others = _diverged(node, pool)
    if unable := [name for name, why in others.items() if why == "unable"]:
        names = ", ".join(unable)
        fail(f"{names} would keep newer data: unblock the backup plugin there; nothing changed", NO)
    quorum = node.get("/api/quorum", pool=pool, also=(CONFLICT,))
    away = [name for name, why in others.items() if why == "failed"]
    if not quorum.get("decides") and quorum.get("can_tell", True):
        if away or {*quorum.get("voters", {}).values()} != {"alive"}:
            say(f"mpreg: {pool} has no quorum: a majority of its voters is unreachable")
        else:
            say(f"mpreg: {pool} has no quorum, though all voters respond; a disk may be full: run `mpreg doctor`")
    if away:
        say(
            f"mpreg: these members are unreachable: {', '.join(away)}. Data newer than the backup will be lost there, "
            "too"
        )


def _is_of_this_federation(node: NodeHttp, backup: CheckedBackup) -> bool:
    """A backup of another federation is reported, but not refused, because that is how data moves to a new one."""
    origin = backup.header.get("federation")
    if origin and origin != (here := node.get("/api/status")["node"]["federation"]):
        say(clean(f"mpreg: the backup is of the federation {origin!r}, and this node is in {here!r}"))
        if any(backup.parts("access")):
            say("mpreg: its revocations and roles are not restored here: set those that you need with `mpreg security`")
        return False
    return True


def _step(node: NodeHttp, pool: str, name: str, **more: Any) -> Any:
    return node.call("POST", "/admin/restore", body={"pool": pool, "step": name, **more}, timeout_s=PUT_S)


def _check_content(node: NodeHttp, backup: CheckedBackup) -> list[tuple[str, str]]:
    """Have the node check all keys and jobs. Return the queue and the pattern of each binding that the backup lacks.

    Raises `Refused` if the node would refuse a key or a job, or lacks the room for all.
    """
    file, pool = backup.file, backup.copy.pool
    needed, left = Counter[str](), dict[str, int]()
    try:
        removed = _other_bindings(_step(node, pool, "check"))
        for part in chain(backup.parts("keys"), backup.parts("jobs")):
            answer = _step(node, pool, "check", **part)
            removed &= _other_bindings(answer)
            for limit, (more, room) in answer["needs"].items():
                needed[limit] += more
                left[limit] = max(0, room)
    except Refused as error:
        raise Refused(f"{file}: {error}; nothing changed") from None
    for limit, count in needed.items():
        if count > left[limit]:
            lack = f"{pool} has room for {left[limit]} more {limit}, and the backup needs {count}"
            raise Refused(f"{file}: {lack}; make room, or raise the limit; nothing changed")
    return sorted(removed)


def _other_bindings(answer: Answer) -> set[tuple[str, str]]:
    return {(queue, pattern) for queue, pattern in answer["other_bindings"]}


def _restore(node: NodeHttp, backup: CheckedBackup) -> int:
    """Run the restore, and return its epoch.

    Keys that have a decision in the pool but none in the backup are written again after `end`.
    """
    step = partial(_step, node, backup.copy.pool)
    epoch: int = step("begin")["epoch"]
    missed = [part for part in backup.parts("keys") if step("put", epoch=epoch, **part)["missed"]]
    described = {name: it for name, it in backup.header.items() if name in ("taken", "node", "security")}
    step("end", epoch=epoch, source=described | {"sha256": backup.copy.sha256})
    for part in missed:
        step("put", epoch=epoch, **part)
    for part in backup.parts("jobs"):
        step("jobs", **part)
    return epoch


def _diverged(node: NodeHttp, pool: str) -> dict[str, str]:
    """Return the members whose state differs from the node's, each with the reason."""
    others: dict[str, str] = node.get("/api/backup/differences", pool=pool, timeout_s=PUT_S)["members"]
    return others


def _wait(node: NodeHttp, pool: str) -> dict[str, str]:
    """Wait until the reachable members converge. Return those that do not, each with the reason."""
    ends = time.monotonic() + AGREE_S
    while True:
        begun = time.monotonic()
        others = _diverged(node, pool)
        if set(others.values()) <= {"failed"} or time.monotonic() >= ends:
            return others
        time.sleep(max(LOOK_S, time.monotonic() - begun))  # the members read all their keys for each answer
