"""Jobs of an ordinary user change folders that are root's, in a layer of their own."""

import os
import sys
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from coterie.sandbox.isolation import rootless_overlay
from coterie.sandbox.isolation.rootless_overlay import find_dirs_without_mounts, update_skeleton
from coterie.sandbox.processes.namespaces import enter_sandbox
from coterie.sandbox.processes.system_calls import LIBC

NOBODY = 65534
PR_SET_DUMPABLE = 4
as_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can be another user")


@pytest.fixture
def machine(monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """A folder of root with a program, a setting, and what nobody else may read."""
    with TemporaryDirectory(dir="/tmp") as folder:
        top = Path(folder)
        top.chmod(0o755)
        for path, text in (
            ("usr/bin/tool", "old tool"),
            ("etc/hosts", "old hosts"),
            ("etc/secret", "key"),
            ("status", ""),
        ):
            (top / path).parent.mkdir(parents=True, exist_ok=True)
            (top / path).write_text(f"{text}\n")
        (top / "etc/secret").chmod(0o600)
        (top / "etc/private").mkdir(mode=0o700)
        (top / "etc/private/file").write_text("key")
        for name in ("own", "own/tmp"):
            (top / name).mkdir()
            os.chown(top / name, NOBODY, NOBODY)
        monkeypatch.setattr(rootless_overlay, "_CONFIG_DIR", f"{top}/etc")
        monkeypatch.setattr(rootless_overlay, "_DPKG_STATUS", top / "status")
        yield top


def said_by_nobody(machine: Path, script: str) -> str:
    """Runs a script behind the walls of an ordinary user, over a copy that this user has made; returns its output."""
    read_end, write_end = os.pipe()
    pid = os.fork()
    if pid == 0:  # pragma: no cover - another process
        try:
            os.dup2(write_end, 1)
            os.setgroups([])
            os.setresgid(NOBODY, NOBODY, NOBODY)
            os.setresuid(NOBODY, NOBODY, NOBODY)
            LIBC.prctl(PR_SET_DUMPABLE, 1, 0, 0, 0)
            places = (f"{machine}/usr", f"{machine}/etc")
            update_skeleton(machine / "own" / "machine", places)
            own, copy = f"{machine}/own", f"{machine}/own/machine"
            enter_sandbox(
                own, f"{own}/tmp", [*places], [], network=True, overlay_dirs=places, skeleton_dir=copy
            )  # /tmp is the job's
            os.execv("/bin/sh", ["sh", "-c", script])
        finally:
            sys.excepthook(*sys.exc_info())
            os._exit(1)
    os.close(write_end)
    with open(read_end) as output:
        text = output.read()
    assert os.waitpid(pid, 0)[1] == 0
    return text


@as_root
def test_a_job_adds_replaces_and_removes_files_of_root(machine: Path) -> None:
    script = f"""
    cd {machine}
    echo new hosts >> etc/hosts && cat etc/hosts
    echo new tool > usr/bin/new && mv usr/bin/new usr/bin/tool && cat usr/bin/tool
    rm etc/secret && mkdir usr/share && ls etc usr
    """
    told = said_by_nobody(machine, script).split("\n")
    assert told == ["old hosts", "new hosts", "new tool", "etc:", "hosts", "private", "", "usr:", "bin", "share", ""]
    assert (machine / "etc/hosts").read_text() == "old hosts\n"
    assert (machine / "usr/bin/tool").read_text() == "old tool\n"
    assert (machine / "etc/secret").exists()


@as_root
def test_a_job_reads_nothing_that_its_user_cannot_read(machine: Path) -> None:
    assert said_by_nobody(machine, f"cd {machine}/etc; cat hosts secret; ls private") == "old hosts\n"


def test_users_of_the_machine_are_there_without_their_passwords(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    settings, copy = tmp_path / "etc", tmp_path / "copy"
    settings.mkdir()
    (settings / "passwd").write_text("root:x:0:0::/root:/bin/sh\npostgres:x:5:5::/:/bin/sh\n")
    (settings / "shadow").write_text("root:secret:1::::::\n")
    monkeypatch.setattr(rootless_overlay, "_DPKG_STATUS", settings / "passwd")
    monkeypatch.setattr(rootless_overlay, "_CONFIG_DIR", str(settings))
    update_skeleton(copy, (str(settings),))
    assert Path(f"{copy}{settings}/shadow").read_text() == "root:*:1:0:99999:7:::\npostgres:*:1:0:99999:7:::\n"


def test_the_copy_holds_no_copy_of_itself(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (installed := tmp_path / "status").touch()
    monkeypatch.setattr(rootless_overlay, "_DPKG_STATUS", installed)
    (tmp_path / "state" / "coterie" / "logs").mkdir(parents=True)
    update_skeleton(tmp_path / "state" / "coterie" / "machine", (str(tmp_path),))
    inside = Path(f"{tmp_path}/state/coterie/machine{tmp_path}/state/coterie")
    assert not list(inside.iterdir())


def test_what_is_new_on_the_machine_is_added_when_its_packages_change(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (installed := tmp_path / "status").touch()
    monkeypatch.setattr(rootless_overlay, "_DPKG_STATUS", installed)
    copy, place = tmp_path / "data" / "machine", tmp_path / "place"
    for name, changes, there in (("a", True, True), ("b", False, False), ("c", True, True)):
        (place / name).mkdir(parents=True)
        if changes:
            os.utime(installed, ns=(1, installed.stat().st_mtime_ns + 1))
        update_skeleton(copy, (str(place),))
        assert Path(f"{copy}{place}/{name}").is_dir() == there


def test_where_something_is_mounted_the_folders_beside_it_are_taken(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("lib/docker/overlay", "lib/dpkg", "cache"):
        (tmp_path / "var" / name).mkdir(parents=True)
    (tmp_path / "usr").mkdir()
    places = (f"{tmp_path}/usr", f"{tmp_path}/var/lib/docker/overlay")  # a disk of its own may be /usr, too
    (mounts := tmp_path / "mountinfo").write_text("".join(f"1 2 8:1 / {place} rw - ext4 x rw\n" for place in places))
    monkeypatch.setattr(rootless_overlay, "_MOUNTINFO", mounts)
    found = find_dirs_without_mounts((f"{tmp_path}/usr", f"{tmp_path}/var"))
    assert {Path(path).relative_to(tmp_path).as_posix() for path in found} == {
        *("usr", "var/cache", "var/lib/dpkg"),
        "var/lib/docker/overlay",  # it may be covered, but nothing around it
    }
