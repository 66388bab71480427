"""Builds the image for the service test: Debian with this environment's Python version, plus wheels."""

import hashlib
import os
import shutil
import subprocess
import sys
from pathlib import Path

from packaging.requirements import Requirement

ROOT = Path(__file__).resolve().parents[2]
CACHE = ROOT / ".service-test"
SUITES = {(3, 11): "bookworm", (3, 13): "trixie"}
"""The Debian release for each Python version. Wheels built here must be compatible with it."""
PACKAGES = (
    *("systemd", "systemd-sysv", "dbus", "dbus-user-session", "libpam-systemd", "sudo", "procps", "iproute2"),
    *("git", "pipx", "python3-venv", "libgmp10", "ca-certificates"),
    *("podman", "uidmap", "crun", "slirp4netns", "nftables", "fuse-overlayfs", "netavark", "aardvark-dns"),
    *("iptables", "catatonit", "openssh-server", "openssh-client", "polkitd"),
)
USER_SETUP = """
useradd --create-home --shell /bin/bash --groups sudo alice
useradd --create-home --shell /bin/bash bob
echo '%sudo ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/without-a-password
echo desk >/etc/hostname
echo 127.0.1.1 desk >>/etc/hosts
"""
QUIET = "COTERIE_PUBLIC_NETWORK=false COTERIE_LOCAL_DISCOVERY=false COTERIE_PORT_MAPPING=false"
UNLOCKED_DEPENDENCIES = (
    "coincurve==21.0.0",
    "fastecdsa==2.3.2",
    "grpcio",
    "mypy-protobuf<6",
    "types-protobuf",
    "types-requests",
)
"""The dependencies of libp2p that the lock file omits. pipx installs them anyway."""
WHEELS = "srv/wheels"


def ensure_image() -> Path:
    """Return the image's root directory, reusing a cached build if nothing has changed."""
    lock = (ROOT / "requirements.lock").read_bytes()
    state = hashlib.sha256(lock + Path(__file__).read_bytes() + sys.version.encode()).hexdigest()[:16]
    image = CACHE / f"image-{state}"
    if not image.exists():
        for older in CACHE.glob("image-*"):
            shutil.rmtree(older)
        print("Building the machine, which takes some minutes ...", flush=True)
        staging_dir = CACHE / f"image-new-{os.getpid()}"
        _build(staging_dir)
        staging_dir.rename(image)
    return image


def _build(image: Path) -> None:
    suite = SUITES.get(sys.version_info[:2])
    if suite is None:
        raise SystemExit(f"no release of Debian has Python {sys.version_info.major}.{sys.version_info.minor}")
    CACHE.mkdir(exist_ok=True)
    subprocess.run(
        ["mmdebstrap", "--quiet", "--variant=minbase", f"--include={','.join(PACKAGES)}", suite, image], check=True
    )
    subprocess.run(["chroot", image, "sh", "-ec", USER_SETUP], check=True)
    for manager in ("system", "user"):
        settings = image / "etc/systemd" / f"{manager}.conf.d" / "quiet.conf"
        settings.parent.mkdir()
        settings.write_text(f"[Manager]\nDefaultEnvironment={QUIET}\n", encoding="utf-8")
    (image / "etc/pip.conf").write_text(f"[global]\nno-index = true\nfind-links = /{WHEELS}\n", encoding="utf-8")
    version_output = subprocess.run(
        ["chroot", image, "python3", "-V"], capture_output=True, text=True, check=True
    ).stdout
    _build_wheels(image / WHEELS, version_output.split()[1])


def _build_wheels(folder: Path, python: str) -> None:
    """Collect the packages of requirements.lock for the given Python version."""
    environment = {"python_full_version": python, "python_version": python.rpartition(".")[0], "extra": ""}
    requirements: list[str] = []
    for block in (ROOT / "requirements.lock").read_text(encoding="utf-8").replace("\\\n", " ").splitlines():
        if block and not block.startswith("#"):
            requirement = Requirement(block.partition(" --hash")[0])
            if requirement.marker is None or requirement.marker.evaluate(environment):
                requirements.append(f"{requirement.name}{requirement.specifier} --hash{block.partition(' --hash')[2]}")
    folder.mkdir(parents=True)
    names = folder / "wanted.txt"
    names.write_text("\n".join(requirements), encoding="utf-8")
    pip = [sys.executable, "-m", "pip", "--disable-pip-version-check", "--quiet"]
    # A wheel that was built here would not match the hash of its source in the lock file.
    subprocess.run([*pip, "download", "--no-deps", "--ignore-requires-python", "-d", folder, "-r", names], check=True)
    build = [*pip, "wheel", "--no-deps", "-w", folder]
    subprocess.run([*build, "pip", "setuptools", "wheel"], check=True)  # pipx upgrades these
    subprocess.run([*build, *UNLOCKED_DEPENDENCIES], check=True)
