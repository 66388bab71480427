"""Tests that a job of an unprivileged user with subordinate IDs can act as root and as system users."""

import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from tempfile import TemporaryDirectory
from threading import Thread

import pytest

from coterie.actions.runner.job_helpers import as_root
from coterie.sandbox.processes import users
from coterie.sandbox.processes.namespaces import enter_sandbox
from coterie.sandbox.processes.system_calls import LIBC
from coterie.sandbox.processes.users import read_subordinate_ids, reclaim_ownership
from support import without_sandbox

NOBODY, SYSTEM_PYTHON = 65534, "/usr/bin/python3"
FIRST, COUNT = 1_000_000, 65_536
PR_SET_DUMPABLE = 4
FAKE_ID_MAPPER = """#!/bin/sh
echo "${0##*/}" "$@" >"${0%/*}/asked"
read done <"${0%/*}/answered"
"""
"""A fake newuidmap(1) and newgidmap(1) that delegates to the test. The real ones require an entry in /etc/subuid."""
SUDO = "import as_root; as_root.may_change_machine = lambda: True; as_root.main()"
"""Runs sudo as if the system directories had overlay mounts."""

pytestmark = [
    pytest.mark.skipif(os.geteuid() != 0, reason="switching users requires root"),
    pytest.mark.needs_tool(SYSTEM_PYTHON),
]


@pytest.fixture
def top() -> Iterator[Path]:
    with TemporaryDirectory(dir="/tmp") as directory:
        top = Path(directory)
        top.chmod(0o755)
        for name in ("own", "own/tmp", "layers"):
            (top / name).mkdir()
            os.chown(top / name, NOBODY, NOBODY)
        for name in ("newuidmap", "newgidmap"):
            (top / name).write_text(FAKE_ID_MAPPER)
            (top / name).chmod(0o755)
        for name in ("asked", "answered"):
            os.mkfifo(top / name)
            (top / name).chmod(0o666)
        (top / "as_root.py").write_text(Path(as_root.__file__).read_text())
        yield top


def serve_id_maps(top: Path) -> None:
    """Write the requested UID map and GID map."""
    for _ in range(2):
        program, pid, *numbers = (top / "asked").read_text().split()
        lines = [" ".join(numbers[index : index + 3]) for index in range(0, len(numbers), 3)]
        Path(f"/proc/{pid}/{program[3:6]}_map").write_text("\n".join(lines))
        (top / "answered").write_text("done\n")


def run_as_nobody(top: Path, work: Callable[[], None]) -> str:
    """Call `work` as an unprivileged user with subordinate IDs and return its output."""
    serving = Thread(target=serve_id_maps, args=(top,))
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


def test_sudo_switches_users_and_ownership_is_reclaimed(top: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    job_dir = f"{top}/own"
    script = f"""
    sudo() {{ {SYSTEM_PYTHON} -c "{SUDO}" sudo "$@"; }}
    export PYTHONPATH={top}
    cd {job_dir} && id -u && sudo id -u
    sudo install -d -o daemon -g daemon -m 700 kept
    sudo -u daemon sh -c 'id -un; mkdir kept/inner; touch kept/inner/file'
    stat -c '%U' kept && ls kept 2>/dev/null || echo closed
    grep -c 'CapEff:.*[1-9a-f]' /proc/self/status
    """

    def work() -> None:
        ids, layers_dir = (FIRST, FIRST, COUNT), f"{top}/layers"
        enter_sandbox(job_dir, f"{job_dir}/tmp", [str(top)], [], network=True, subordinate=ids, layers_dir=layers_dir)
        os.execv("/bin/sh", ["sh", "-c", script])

    assert run_as_nobody(top, work).split() == [str(NOBODY), "0", "daemon", "daemon", "closed", "0"]
    assert (top / "own/kept").stat().st_uid == FIRST

    (ids := top / "subuid").write_text(f"somebody:5:9999999\n{NOBODY}:{FIRST}:{COUNT}\n")
    monkeypatch.setattr(users, "_SUBID_FILES", (str(ids), str(ids)))
    run_as_nobody(top, lambda: reclaim_ownership(job_dir))
    assert {path.stat().st_uid for path in (top / "own").rglob("*")} == {NOBODY}


def test_subordinate_ids_of_an_unprivileged_user_need_a_large_range(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (ids := tmp_path / "subuid").write_text(f"{NOBODY}:{FIRST}:10\n")
    monkeypatch.setattr(users, "_SUBID_FILES", (str(ids), str(ids)))
    assert read_subordinate_ids() == users.ROOT_IDS
    monkeypatch.setattr(os, "geteuid", lambda: NOBODY)
    assert read_subordinate_ids() == ()
    ids.write_text(f"nobody:{FIRST}:{COUNT}\nother:1:70000\n")
    assert read_subordinate_ids() == (FIRST, FIRST, COUNT)


def test_ids_are_not_mapped_if_the_namespace_is_denied(tmp_path: Path) -> None:
    (tmp_path / "newuidmap").write_text("#!/bin/sh\necho newuidmap has run; exit 1\n")
    (tmp_path / "newuidmap").chmod(0o755)
    script = f"from {users.__name__} import enter_namespaces; enter_namespaces(0, ({FIRST}, {FIRST}, {COUNT}))"
    command = [sys.executable, without_sandbox.__file__, sys.executable, "-c", script]
    result = subprocess.run(command, env={"PATH": str(tmp_path)}, capture_output=True, text=True, check=False)
    assert "PermissionError" in result.stderr
    assert result.stdout == ""
