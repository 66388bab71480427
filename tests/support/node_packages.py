"""Packages of others as oracles and clients for tests: installed once, outside of the tree, by npm or pip itself."""

import fcntl
import hashlib
import os
import shutil
import subprocess
import sys
from functools import cache
from pathlib import Path

from support.tools import report_missing_tool, require_tool

INSTALL_S_MAX = 300.0


def _cache_dir() -> Path:
    base = os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache"
    return Path(base) / "coterie-tests"


@cache
def node_packages(*packages: str) -> Path:
    """A folder whose `node_modules` has these packages, given as `name@version`."""
    require_tool("node")
    require_tool("npm")
    command = ("npm", "install", "--ignore-scripts", "--no-audit", "--no-fund", "--loglevel=error")
    return _installed(command, packages, {"package.json": '{"private": true, "type": "module"}'})


@cache
def python_program(package: str, name: str) -> Path:
    """A program that comes as a package for Python, given as `name==version`."""
    command = (sys.executable, "-m", "pip", "install", "--quiet", "--no-deps", "--target", ".")
    return _installed(command, (package,), {}) / "bin" / name


def _installed(command: tuple[str, ...], packages: tuple[str, ...], files: dict[str, str]) -> Path:
    """The folder in which the command has installed the packages, beside the `files`."""
    name = hashlib.sha256(" ".join(packages).encode()).hexdigest()[:16]
    folder = _cache_dir() / name
    if folder.is_dir():
        return folder
    making = folder.with_name(f"{name}.{os.getpid()}")
    making.mkdir(parents=True)
    for file, text in files.items():
        (making / file).write_text(text)
    done = subprocess.run(
        [*command, *packages], cwd=making, capture_output=True, text=True, timeout=INSTALL_S_MAX, check=False
    )
    if done.returncode != 0:
        shutil.rmtree(making)
        report_missing_tool(f"{command[0]} cannot install {' '.join(packages)}: {done.stderr.strip()[-300:]}")
    try:
        making.rename(folder)
    except OSError:  # another test run was faster
        shutil.rmtree(making)
    return folder


@cache
def locked_packages(folder: Path) -> Path:
    """A folder of ours with a `package-lock.json`, its packages installed in `node_modules`."""
    require_tool("node")
    require_tool("npm")
    lock, installed = folder / "package-lock.json", folder / "node_modules" / ".package-lock.json"
    with lock.open() as turn:
        fcntl.flock(turn, fcntl.LOCK_EX)  # other workers want the same packages
        if installed.exists() and installed.stat().st_mtime >= lock.stat().st_mtime:
            return folder
        command = ["npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund", "--loglevel=error"]
        done = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=INSTALL_S_MAX, check=False)
    if done.returncode != 0:
        report_missing_tool(f"npm cannot install the packages of {folder.name}: {done.stderr.strip()[-300:]}")
    return folder


def run_node(folder: Path, script: str, *arguments: str, env: dict[str, str] | None = None, timeout: float = 60) -> str:
    """Runs a module with the packages of `folder` and returns what it prints; fails with what it complains of."""
    done = subprocess.run(
        ["node", "--input-type=module", "-", *arguments],
        input=script,
        cwd=folder,
        env={**os.environ, **(env or {})},
        capture_output=True,
        text=True,
        timeout=timeout,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout
