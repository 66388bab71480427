"""Tests that jobs of an unprivileged user can modify root-owned directories through a private overlay."""

import fcntl
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from coterie.sandbox.isolation import rootless_overlay
from coterie.sandbox.isolation.rootless_overlay import update_skeleton
from coterie.sandbox.processes import namespaces
from coterie.sandbox.processes.namespaces import enter_sandbox
from coterie.sandbox.processes.split_overlays import COPIED_BYTES_MAX
from coterie.sandbox.processes.system_calls import (
    CLONE_NEWNS,
    LIBC,
    MS_PRIVATE,
    MS_REC,
    attach_tree,
    clone_tree,
    mount,
    unshare,
)

NOBODY = 65534
PR_SET_DUMPABLE = 4
as_root = pytest.mark.skipif(os.geteuid() != 0, reason="switching users requires root")


@pytest.fixture
def machine(monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """A root-owned directory with a program, a configuration file, and files that only root can read."""
    with TemporaryDirectory(dir="/tmp") as directory:
        top = Path(directory)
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
        for name in ("own", "own/tmp", "layers"):
            (top / name).mkdir()
            if os.geteuid() == 0:
                os.chown(top / name, NOBODY, NOBODY)
        monkeypatch.setattr(rootless_overlay, "_CONFIG_DIR", f"{top}/etc")
        monkeypatch.setattr(rootless_overlay, "DPKG_STATUS", top / "status")
        yield top


@pytest.fixture
def zombie() -> Iterator[None]:
    """A process whose `net` directory in /proc passes the permission check, but cannot be listed."""
    with subprocess.Popen(["true"]) as process:
        os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT)
        yield


def run_as_nobody(
    machine: Path,
    script: str,
    mount_point: Path | None = None,
    skeleton: str = "own/machine",
    kind: str = "tmpfs",
    source: str = "",
) -> str:
    """Run a script as `nobody` in a sandbox with overlays on that user's skeleton, and return its output.

    `skeleton` is relative to `machine`.
    With a `mount_point`, a file system is mounted there first, and the overlays are treated as system directories.
    If it is a file, then `source` or the file itself is mounted there.
    """
    read_end, write_end = os.pipe()
    pid = os.fork()
    if pid == 0:  # pragma: no cover - another process
        try:
            os.dup2(write_end, 1)
            if mount_point is not None:
                unshare(CLONE_NEWNS)
                mount("", "/", MS_REC | MS_PRIVATE)
                if mount_point.is_file():
                    attach_tree(clone_tree(source or str(mount_point)), str(mount_point))
                elif kind == "rbind":  # what `mount --rbind /proc` gives a chroot
                    mount("proc", str(mount_point), 0)
                    mount("tmpfs", f"{mount_point}/sys/fs", 0)
                else:
                    mount(kind, str(mount_point), 0)
                pytest.MonkeyPatch().setattr(namespaces, "PRIVATE_DIRS", ())  # they would hide `machine`
            os.setgroups([])
            os.setresgid(NOBODY, NOBODY, NOBODY)
            os.setresuid(NOBODY, NOBODY, NOBODY)
            LIBC.prctl(PR_SET_DUMPABLE, 1, 0, 0, 0)
            system_dirs = (f"{machine}/usr", f"{machine}/etc")
            update_skeleton(machine / skeleton, system_dirs)
            job_dir = f"{machine}/own"
            enter_sandbox(
                job_dir,
                f"{job_dir}/tmp",
                [] if mount_point else [*system_dirs],
                [],
                network=True,
                overlay_dirs=system_dirs,
                skeleton_dir=f"{machine}/{skeleton}",
                layers_dir=f"{machine}/layers",
            )  # The job has a private /tmp.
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
def test_job_can_add_replace_and_remove_root_owned_files(machine: Path) -> None:
    script = f"""
    cd {machine}
    echo new hosts >> etc/hosts && cat etc/hosts
    echo new tool > usr/bin/new && mv usr/bin/new usr/bin/tool && cat usr/bin/tool
    rm etc/secret && mkdir usr/share && ls etc usr
    """
    lines = run_as_nobody(machine, script).split("\n")
    assert lines == ["old hosts", "new hosts", "new tool", "etc:", "hosts", "private", "", "usr:", "bin", "share", ""]
    assert (machine / "etc/hosts").read_text() == "old hosts\n"
    assert (machine / "usr/bin/tool").read_text() == "old tool\n"
    assert (machine / "etc/secret").exists()


@as_root
def test_job_cannot_read_files_that_its_user_cannot_read(machine: Path) -> None:
    assert run_as_nobody(machine, f"cd {machine}/etc; cat hosts secret; ls private") == "old hosts\n"


def test_skeleton_has_host_users_without_passwords(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    settings, skeleton = tmp_path / "etc", tmp_path / "copy"
    settings.mkdir()
    (settings / "passwd").write_text("root:x:0:0::/root:/bin/sh\npostgres:x:5:5::/:/bin/sh\n")
    (settings / "shadow").write_text("root:secret:1::::::\n")
    monkeypatch.setattr(rootless_overlay, "DPKG_STATUS", settings / "passwd")
    monkeypatch.setattr(rootless_overlay, "_CONFIG_DIR", str(settings))
    update_skeleton(skeleton, (str(settings),))
    assert Path(f"{skeleton}{settings}/shadow").read_text() == "root:*:1:0:99999:7:::\npostgres:*:1:0:99999:7:::\n"


def test_skeleton_does_not_contain_itself(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (installed := tmp_path / "status").touch()
    monkeypatch.setattr(rootless_overlay, "DPKG_STATUS", installed)
    (tmp_path / "state" / "coterie" / "logs").mkdir(parents=True)
    update_skeleton(tmp_path / "state" / "coterie" / "machine", (str(tmp_path),))
    inside = Path(f"{tmp_path}/state/coterie/machine{tmp_path}/state/coterie")
    assert not list(inside.iterdir())


def test_skeleton_is_updated_when_packages_change(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (installed := tmp_path / "status").touch()
    monkeypatch.setattr(rootless_overlay, "DPKG_STATUS", installed)
    skeleton, system_dir = tmp_path / "data" / "machine", tmp_path / "place"
    for name, changes, expected in (("a", True, True), ("b", False, False), ("c", True, True)):
        (system_dir / name).mkdir(parents=True)
        if changes:
            os.utime(installed, ns=(1, installed.stat().st_mtime_ns + 1))
        update_skeleton(skeleton, (str(system_dir),))
        assert Path(f"{skeleton}{system_dir}/{name}").is_dir() == expected


def test_skeleton_is_updated_when_subordinate_ids_change(machine: Path) -> None:
    skeleton, ids = machine / "own/machine", machine / "etc/subuid"
    for text in ("", "ada:100000:65536\n"):
        ids.write_text(text)
        update_skeleton(skeleton, (str(ids.parent),))
        assert Path(f"{skeleton}{ids}").read_text() == text


def test_skeleton_ignores_directories_that_disappear(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (installed := tmp_path / "status").touch()
    monkeypatch.setattr(rootless_overlay, "DPKG_STATUS", installed)
    for name in ("gone", "kept"):
        (tmp_path / "var" / name).mkdir(parents=True)

    def remove_before_listing(directory: str) -> tuple[str, ...]:
        if directory.endswith("gone"):
            os.rmdir(directory)
        return ()

    monkeypatch.setattr(rootless_overlay, "_get_copied_suffixes", remove_before_listing)
    update_skeleton(tmp_path / "data" / "machine", (f"{tmp_path}/var",))
    assert Path(f"{tmp_path}/data/machine{tmp_path}/var/kept").is_dir()


@as_root
def test_a_mount_that_appears_just_before_the_job_starts_gets_its_own_overlay(machine: Path) -> None:
    """A running container engine mounts its storage in /var/lib. The kernel then rejects an overlay on /var."""
    (storage := machine / "usr/lib/engine storage").mkdir(parents=True)
    script = f"cd {machine}/usr; echo new > bin/new && cat bin/new && stat -f -c %T bin lib/*"
    assert run_as_nobody(machine, script, mount_point=storage) == "new\noverlayfs\noverlayfs\n"


@as_root
@pytest.mark.usefixtures("zombie")
@pytest.mark.parametrize("kind", ["tmpfs", "proc", "rbind"])  # /proc cannot be the layer of an overlay
def test_the_parents_of_a_mount_are_writable(machine: Path, kind: str) -> None:
    (drivers := machine / "usr/lib/wsl/drivers").mkdir(parents=True)
    (machine / "usr/lib/os-release").write_text("old\n")
    (machine / "usr/lib/link").symlink_to("os-release")
    (machine / "usr/lib/large").write_bytes(bytes(COPIED_BYTES_MAX + 1))
    script = f"""
    set -e; cd {machine}/usr
    mkdir games lib/package && cat lib/link && wc -c <lib/large
    echo new >lib/new && mv lib/new lib/os-release && cat lib/link
    test ! -w lib/large && ls lib lib/wsl
    """
    output = run_as_nobody(machine, script, mount_point=drivers, kind=kind).split()
    assert output[:3] == ["old", str(COPIED_BYTES_MAX + 1), "new"]
    assert output[3:] == ["lib:", "large", "link", "os-release", "package", "wsl", "lib/wsl:", "drivers"]
    assert (machine / "usr/lib/os-release").read_text() == "old\n"
    assert not (machine / "usr/games").exists()


@as_root
def test_a_mount_beside_a_private_file_does_not_reveal_it(machine: Path) -> None:
    (mount_point := machine / "etc/mounted").mkdir()
    script = f"cd {machine}/etc; echo new >>hosts; cat hosts secret private/file || true"
    assert run_as_nobody(machine, script, mount_point=mount_point) == "old hosts\nnew\n"


@as_root
def test_the_skeleton_may_be_inside_a_system_directory(machine: Path) -> None:
    """The kernel rejects an overlay in which one lower layer contains another."""
    (home := machine / "usr/lib/home").mkdir(parents=True)
    os.chown(home, NOBODY, NOBODY)
    (storage := machine / "etc/storage").mkdir()
    script = f"cd {machine}/usr; echo new > bin/new && cat bin/new"
    assert run_as_nobody(machine, script, mount_point=storage, skeleton="usr/lib/home/machine") == "new\n"


def test_an_update_excludes_others_and_counts_only_if_complete(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (installed := tmp_path / "status").touch()
    monkeypatch.setattr(rootless_overlay, "DPKG_STATUS", installed)
    skeleton, system_dir = tmp_path / "data" / "machine", tmp_path / "usr"
    (system_dir / "bin").mkdir(parents=True)

    def interrupt(_: str) -> tuple[str, ...]:
        with (skeleton / "lock").open("a") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        return ()

    with monkeypatch.context() as patch:
        patch.setattr(rootless_overlay, "_get_copied_suffixes", interrupt)
        with pytest.raises(BlockingIOError):
            update_skeleton(skeleton, (str(system_dir),))
    update_skeleton(skeleton, (str(system_dir),))
    assert Path(f"{skeleton}{system_dir}/bin").is_dir()


@as_root
def test_a_mounted_file_is_writable_as_a_copy(machine: Path) -> None:
    """Docker and Kubernetes mount /etc/hosts."""
    hosts = machine / "etc/hosts"
    assert run_as_nobody(machine, f"echo new >>{hosts}; cat {hosts}", mount_point=hosts) == "old hosts\nnew\n"
    assert hosts.read_text() == "old hosts\n"


@as_root
def test_a_file_that_cannot_be_read_does_not_stop_the_job(machine: Path) -> None:
    """The speed of the loopback interface can be opened but not read, like a file on a broken network mount."""
    script = f"cd {machine}/etc; echo new >added; cat added hosts || true"
    output = run_as_nobody(machine, script, mount_point=machine / "etc/hosts", source="/sys/class/net/lo/speed")
    assert output == "new\n"


def test_a_failure_to_write_the_skeleton_is_reported(machine: Path) -> None:
    skeleton = machine / "own/machine"
    (copy := Path(f"{skeleton}{machine}/etc/hosts")).mkdir(parents=True)
    with pytest.raises(IsADirectoryError, match=str(copy)):
        update_skeleton(skeleton, (f"{machine}/etc",))


@as_root
def test_an_update_follows_changed_permissions(machine: Path) -> None:
    script = f"cd {machine}; cat etc/hosts; ls usr/bin"
    (machine / "usr/bin").chmod(0o700)
    assert run_as_nobody(machine, script) == "old hosts\n"
    (machine / "usr/bin").chmod(0o755)
    (machine / "etc/hosts").chmod(0o600)
    for layer in (machine / "layers").iterdir():
        shutil.rmtree(layer)
    assert run_as_nobody(machine, script) == "tool\n"
