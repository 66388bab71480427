"""The system directories of Debian 13, for a machine whose tools differ from this one's. Requires root."""

import hashlib
import os
import platform
import shutil
import subprocess
import sys
import sysconfig
from glob import glob
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from support.node_packages import get_cache_dir
from support.tools import require_tool

PATH = "/usr/sbin:/usr/bin"
_SUITE = "trixie"
_PACKAGES = (
    "ca-certificates,git,curl,jq,libpython3.13-stdlib,libexpat1,uidmap,slirp4netns,nftables,"
    "podman,crun,netavark,aardvark-dns,passt,iptables,catatonit,docker-cli,docker-compose"
)


def ensure_debian_13() -> Path:
    """Return the root directory, with this environment's Python in it. It is built once, and then cached."""
    if platform.freedesktop_os_release().get("VERSION_CODENAME") == _SUITE:
        pytest.skip("this machine has Debian 13 itself")
    root = get_cache_dir() / f"{_SUITE}-{hashlib.sha256(f'{_PACKAGES} {sys.version}'.encode()).hexdigest()[:16]}"
    if not root.exists():
        root.parent.mkdir(parents=True, exist_ok=True)
        with TemporaryDirectory(dir=root.parent) as directory:
            command = [require_tool("mmdebstrap"), "--quiet", "--variant=minbase", f"--include={_PACKAGES}", _SUITE]
            subprocess.run([*command, f"{directory}/root"], check=True)
            _add_python(Path(directory, "root"))
            Path(directory, "root").rename(root)
    return root


def _add_python(root: Path) -> None:
    programs = glob(f"{sys.base_prefix}/bin/python3") + glob(f"{sys.base_prefix}/bin/python3.{sys.version_info.minor}")
    libraries = glob(f"{sys.base_prefix}/lib/libpython3.{sys.version_info.minor}.so*")
    for path in (*programs, *libraries, sysconfig.get_path("stdlib")):
        if path.startswith("/usr/") and os.path.isdir(path):
            shutil.copytree(path, f"{root}{path}", symlinks=True, dirs_exist_ok=True)
        elif path.startswith("/usr/"):
            shutil.copy(path, f"{root}{path}", follow_symlinks=False)
    subprocess.run(["chroot", root, "sh", "-c", "ldconfig && touch /etc/subuid /etc/subgid"], check=True)
