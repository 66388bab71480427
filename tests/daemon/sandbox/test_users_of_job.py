"""The job of an ordinary user that has subordinate ids can be root, and the users that packages make."""

import os
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from tempfile import TemporaryDirectory
from threading import Thread

import pytest

from coterie.runner.job_helpers import as_root
from coterie.sandbox.processes import users
from coterie.sandbox.processes.namespaces import enter_sandbox
from coterie.sandbox.processes.system_calls import LIBC
from coterie.sandbox.processes.users import read_subordinate_ids, reclaim_ownership

NOBODY, SYSTEM_PYTHON = 65534, "/usr/bin/python3"
FIRST, COUNT = 1_000_000, 65_536
PR_SET_DUMPABLE = 4
STAND_IN = """#!/bin/sh
echo "${0##*/}" "$@" >"${0%/*}/asked"
read done <"${0%/*}/answered"
"""
"""Replaces newuidmap(1) and newgidmap(1), which obey only users in /etc/subuid: the test does what they would do."""
SUDO = "import as_root; as_root.may_change_machine = lambda: True; as_root.main()"
"""Lets sudo change the machine, as if there were layers over it."""

pytestmark = [
    pytest.mark.skipif(os.geteuid() != 0, reason="only root can be another user"),
    pytest.mark.needs_tool(SYSTEM_PYTHON),
]


@pytest.fixture
def top() -> Iterator[Path]:
    with TemporaryDirectory(dir="/tmp") as folder:
        top = Path(folder)
        top.chmod(0o755)
        for name in ("own", "own/tmp"):
            (top / name).mkdir()
            os.chown(top / name, NOBODY, NOBODY)
        for name in ("newuidmap", "newgidmap"):
            (top / name).write_text(STAND_IN)
            (top / name).chmod(0o755)
        for name in ("asked", "answered"):
            os.mkfifo(top / name)
            (top / name).chmod(0o666)
        (top / "as_root.py").write_text(Path(as_root.__file__).read_text())
        yield top


def map_twice(top: Path) -> None:
    """Writes the maps of users and of groups that are asked for."""
    for _ in range(2):
        program, pid, *numbers = (top / "asked").read_text().split()
        lines = [" ".join(numbers[at : at + 3]) for at in range(0, len(numbers), 3)]
        Path(f"/proc/{pid}/{program[3:6]}_map").write_text("\n".join(lines))
        (top / "answered").write_text("done\n")


def as_nobody(top: Path, work: Callable[[], None]) -> str:
    """Does the work as an ordinary user with subordinate ids, and returns what it printed."""
    serving = Thread(target=map_twice, args=(top,))
    serving.start()
    read_end, write_end = os.pipe()
    pid = os.fork()
    if pid == 0:  # pragma: no cover - another process
        try:
            os.dup2(write_end, 1)
            os.environ["PATH"] = f"{top}:/usr/bin:/bin"
            os.setgroups([])
            os.setresgid(NOBODY, NOBODY, NOBODY)
            os.setresuid(NOBODY, NOBODY, NOBODY)
            LIBC.prctl(PR_SET_DUMPABLE, 1, 0, 0, 0)
            work()
            os._exit(0)
        finally:
            sys.excepthook(*sys.exc_info())
            os._exit(1)
    os.close(write_end)
    with open(read_end) as output:
        text = output.read()
    assert os.waitpid(pid, 0)[1] == 0
    serving.join()
    return text


def test_sudo_is_root_among_other_users_and_leaves_nothing_that_cannot_be_removed(
    top: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    own = f"{top}/own"
    script = f"""
    sudo() {{ {SYSTEM_PYTHON} -c "{SUDO}" sudo "$@"; }}
    export PYTHONPATH={top}
    cd {own} && id -u && sudo id -u
    sudo install -d -o daemon -g daemon -m 700 kept
    sudo -u daemon sh -c 'id -un; mkdir kept/inner; touch kept/inner/file'
    stat -c '%U' kept && ls kept 2>/dev/null || echo closed
    grep -c 'CapEff:.*[1-9a-f]' /proc/self/status
    """

    def work() -> None:
        enter_sandbox(own, f"{own}/tmp", [str(top)], [], network=True, subordinate=(FIRST, FIRST, COUNT))
        os.execv("/bin/sh", ["sh", "-c", script])

    assert as_nobody(top, work).split() == [str(NOBODY), "0", "daemon", "daemon", "closed", "0"]
    assert (top / "own/kept").stat().st_uid == FIRST

    (ids := top / "subuid").write_text(f"somebody:5:9999999\n{NOBODY}:{FIRST}:{COUNT}\n")
    monkeypatch.setattr(users, "_SUBID_FILES", (str(ids), str(ids)))
    as_nobody(top, lambda: reclaim_ownership(own))
    assert {path.stat().st_uid for path in (top / "own").rglob("*")} == {NOBODY}


def test_root_needs_no_subordinate_ids_and_a_user_without_enough_has_none(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (ids := tmp_path / "subuid").write_text(f"{NOBODY}:{FIRST}:10\n")
    monkeypatch.setattr(users, "_SUBID_FILES", (str(ids), str(ids)))
    assert read_subordinate_ids() == ()
    monkeypatch.setattr(os, "geteuid", lambda: NOBODY)
    assert read_subordinate_ids() == ()
    ids.write_text(f"nobody:{FIRST}:{COUNT}\nother:1:70000\n")
    assert read_subordinate_ids() == (FIRST, FIRST, COUNT)
