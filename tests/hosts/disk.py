"""Builds the guest's disk. Emulation is slow, so whatever does not depend on the guest's kernel happens in a chroot."""

import hashlib
import os
import shutil
import ssl
import subprocess
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parents[2]
GUEST_FILES: Final = Path(__file__).parent / "guest"
HOST_PACKAGES: Final = {
    "mmdebstrap": "mmdebstrap",
    "qemu-system-x86_64": "qemu-system-x86",
    "mke2fs": "e2fsprogs",
    "dpkg-scanpackages": "dpkg-dev",
    "ssh": "openssh-client",
}
"""The Debian package of each program that the host needs."""
INSTALLED: Final = (
    *("systemd", "systemd-sysv", "udev", "kmod", "dbus", "dbus-user-session", "libpam-systemd", "apparmor"),
    *("openssh-server", "sudo", "procps", "iproute2", "ca-certificates", "git", "make", "python3", "python3-venv"),
)
"""The relevant part of a standard installation, and the requirements in the README."""
CLONE: Final = "home/alice/coterie"
DISK_SIZE: Final = "6G"


def install_host_packages() -> None:
    if missing := [package for program, package in HOST_PACKAGES.items() if not shutil.which(program)]:
        env = {**os.environ, "DEBIAN_FRONTEND": "noninteractive"}
        subprocess.run(["apt-get", "update", "-qq"], check=True)
        subprocess.run(["apt-get", "install", "-qq", "--no-install-recommends", *missing], env=env, check=True)


def ensure_system(cache: Path) -> Path:
    """Return the root directory of Debian 13, reusing an earlier build unless its recipe has changed."""
    recipe = Path(__file__).read_bytes() + (GUEST_FILES / "prepare.sh").read_bytes()
    system = cache / f"system-{hashlib.sha256(recipe).hexdigest()[:16]}"
    if not system.exists():
        for older in cache.glob("system-*"):
            shutil.rmtree(older)
        print("Building Debian 13, which takes some minutes ...", flush=True)
        new = cache / "system-new"
        options = ["--variant=minbase", "--skip=cleanup/apt/lists", "--dpkgopt=force-unsafe-io"]
        subprocess.run(
            ["mmdebstrap", "--quiet", *options, f"--include={','.join(INSTALLED)}", "trixie", new], check=True
        )
        prepare_system(new)
        new.rename(system)
    return system


def prepare_system(system: Path) -> None:
    _run_inside(system, (GUEST_FILES / "prepare.sh").read_text(encoding="utf-8"))
    with open(system / "srv/mirror/debian/Packages", "wb") as index:
        subprocess.run(["dpkg-scanpackages", "."], cwd=system / "srv/mirror/debian", stdout=index, check=True)


def install_working_tree(system: Path) -> None:
    """Give alice a copy of the working tree, including uncommitted changes, and run `make install` as her."""
    (clone := system / CLONE).mkdir(exist_ok=True)
    for entry in clone.iterdir():
        if entry.name != ".venv":
            shutil.rmtree(entry) if entry.is_dir() and not entry.is_symlink() else entry.unlink()
    listing = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    for name in subprocess.run(listing, cwd=ROOT, capture_output=True, text=True, check=True).stdout.split("\0"):
        if name and (ROOT / name).exists():
            (clone / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(ROOT / name, clone / name, follow_symlinks=False)
    shutil.copytree(GUEST_FILES / "root", system, dirs_exist_ok=True, copy_function=shutil.copy)
    # The host's certificates and pip's settings lead to the package index that the host uses.
    if certificates := ssl.get_default_verify_paths().cafile:
        shutil.copyfile(certificates, system / "tmp/host.pem")
    _run_inside(system, (GUEST_FILES / "install.sh").read_text(encoding="utf-8"))


def write_disk(system: Path, disk: Path, public_key: Path) -> None:
    shutil.copyfile(public_key, system / "etc/ssh/test_key.pub")
    (system / "etc/ssh/test_key.pub").chmod(0o644)
    subprocess.run(["mke2fs", "-q", "-t", "ext4", "-O", "^has_journal", "-d", system, disk, DISK_SIZE], check=True)


def _run_inside(system: Path, script: str) -> None:
    """Run a script as root of the system, in a namespace that takes its mounts with it."""
    shutil.copyfile("/etc/resolv.conf", system / "etc/resolv.conf")
    env = {name: value for name, value in os.environ.items() if name.lower().endswith(("_proxy", "pip_index_url"))}
    env |= {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "LANG": "C.UTF-8"}
    enter = ["unshare", "--mount", "--pid", "--fork", "--kill-child", "chroot", str(system)]
    subprocess.run([*enter, "bash", "-euc", f"mount -t proc proc /proc\n{script}"], env=env, check=True)
