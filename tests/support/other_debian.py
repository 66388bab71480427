"""The system directories of a machine whose tools differ from this one's. Requires root.

That is Debian 13, or Debian 12 if this machine has Debian 13.
"""

import hashlib
import os
import platform
import re
import shutil
import subprocess
import sys
import sysconfig
from glob import glob
from pathlib import Path
from tempfile import TemporaryDirectory

from support.node_packages import get_cache_dir
from support.tools import require_tool

PATH = "/usr/sbin:/usr/bin"
_COMMON = (
    "ca-certificates,git,curl,jq,libexpat1,uidmap,slirp4netns,nftables,"
    "podman,crun,netavark,aardvark-dns,passt,iptables,catatonit"
)
_PACKAGES = {"trixie": f"{_COMMON},libpython3.13-stdlib,docker-cli,docker-compose", "bookworm": _COMMON}


def ensure_root() -> Path:
    """Return the root directory, with this environment's Python in it. It is built once, and then cached."""
    is_older = platform.freedesktop_os_release().get("VERSION_CODENAME") == "trixie"
    packages = _PACKAGES[suite := "bookworm" if is_older else "trixie"]
    root = get_cache_dir() / f"{suite}-{hashlib.sha256(f'{packages} {sys.version}'.encode()).hexdigest()[:16]}"
    if not root.exists():
        root.parent.mkdir(parents=True, exist_ok=True)
        with TemporaryDirectory(dir=root.parent) as directory:
            command = [require_tool("mmdebstrap"), "--quiet", "--variant=minbase", f"--include={packages}", suite]
            subprocess.run([*command, new := Path(directory, "root")], check=True)
            if is_older:
                _add_libraries(new)
                for name in ("docker", "docker-compose"):  # Debian 12's Compose is too old
                    shutil.copy(require_tool(name), new / "usr/bin")
            _add_python(new)
            new.rename(root)
    return root


def _add_libraries(root: Path) -> None:
    """Copy the C library and Python's other libraries, because this machine's Python cannot run with older ones."""
    modules = glob(f"{sysconfig.get_config_var('DESTSHARED')}/*.so")
    needed = re.findall(r"(/\S+) \(0x", subprocess.check_output(["ldd", sys.executable, *modules], text=True))
    c_library = subprocess.check_output(["dpkg-query", "--listfiles", "libc6"], text=True).split()
    for path in {*needed, *c_library}:
        if ".so" in path and path.startswith(("/lib", "/usr/lib")) and os.path.isfile(path):
            (target := Path(f"{root}{path}")).unlink(missing_ok=True)
            shutil.copy(path, target)


def _add_python(root: Path) -> None:
    programs = glob(f"{sys.base_prefix}/bin/python3") + glob(f"{sys.base_prefix}/bin/python3.{sys.version_info.minor}")
    libraries = glob(f"{sys.base_prefix}/lib/libpython3.{sys.version_info.minor}.so*")
    for path in (*programs, *libraries, sysconfig.get_path("stdlib")):
        if path.startswith("/usr/") and os.path.isdir(path):
            shutil.copytree(path, f"{root}{path}", symlinks=True, dirs_exist_ok=True)
        elif path.startswith("/usr/"):
            shutil.copy(path, f"{root}{path}", follow_symlinks=False)
    subprocess.run(["chroot", root, "sh", "-c", "ldconfig && touch /etc/subuid /etc/subgid"], check=True)
