"""Installs third-party packages that tests use as oracles and clients, once for each virtual environment."""

import fcntl
import hashlib
import os
import shutil
import subprocess
import sys
from functools import cache
from pathlib import Path

from support.tiers import require_marker
from support.tools import report_missing_tool, require_tool

INSTALL_S_MAX = 300.0
PUBLISHED_BEFORE = "2027-01-01"
"""Pins the indirect dependencies, so that a new release of one cannot fail a commit."""


def get_cache_dir() -> Path:
    return Path(sys.prefix, "share", "test-tools")


@cache
def install_node_packages(*packages: str) -> Path:
    """Return a directory whose `node_modules` contains these packages, given as `name@version`."""
    require_tool("node")
    require_tool("npm")
    command = ("npm", "install", "--ignore-scripts", "--no-audit", "--no-fund", "--loglevel=error")
    files = {"package.json": '{"private": true, "type": "module"}', ".npmrc": f"before={PUBLISHED_BEFORE}"}
    return _install_cached(command, packages, files)


@cache
def install_python_program(package: str, name: str) -> Path:
    """Install a Python package, given as `name==version`, and return the path of its program `name`."""
    return install_python_packages(package) / "bin" / name


def install_python_packages(*packages: str) -> Path:
    """Install exactly these packages, without their dependencies, and return a directory for `PYTHONPATH`."""
    require_marker("system", f"downloads {' '.join(packages)}")
    command = (sys.executable, "-m", "pip", "install", "--quiet", "--no-deps", "--target", ".")
    return _install_cached(command, packages, {})


def _install_cached(command: tuple[str, ...], packages: tuple[str, ...], files: dict[str, str]) -> Path:
    """Write `files` and run the install command in a cache directory, unless it exists. Return the directory."""
    name = hashlib.sha256(" ".join(packages).encode()).hexdigest()[:16]
    directory = get_cache_dir() / name
    if directory.is_dir():
        return directory
    staging_dir = directory.with_name(f"{name}.{os.getpid()}")
    staging_dir.mkdir(parents=True)
    for file, text in files.items():
        (staging_dir / file).write_text(text)
    process = subprocess.run(
        [*command, *packages], cwd=staging_dir, capture_output=True, text=True, timeout=INSTALL_S_MAX, check=False
    )
    if process.returncode != 0:
        shutil.rmtree(staging_dir)
        report_missing_tool(f"{command[0]} cannot install {' '.join(packages)}: {process.stderr.strip()[-300:]}")
    try:
        staging_dir.rename(directory)
    except OSError:  # another test process installed the packages first
        shutil.rmtree(staging_dir)
    return directory


@cache
def install_locked_packages(directory: Path) -> Path:
    """Install the packages of the `package-lock.json` in `directory` if necessary, and return `directory`."""
    require_tool("node")
    require_tool("npm")
    lock, installed = directory / "package-lock.json", directory / "node_modules" / ".package-lock.json"
    with lock.open() as lock_file:
        fcntl.flock(lock_file, fcntl.LOCK_EX)  # other pytest workers may install concurrently
        if installed.exists() and installed.stat().st_mtime >= lock.stat().st_mtime:
            return directory
        command = ["npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund", "--loglevel=error"]
        process = subprocess.run(
            command, cwd=directory, capture_output=True, text=True, timeout=INSTALL_S_MAX, check=False
        )
    if process.returncode != 0:
        report_missing_tool(f"npm cannot install the packages of {directory.name}: {process.stderr.strip()[-300:]}")
    return directory


def run_node(
    directory: Path, script: str, *arguments: str, env: dict[str, str] | None = None, timeout: float = 60
) -> str:
    """Run an ES module with the packages in `directory` and return its stdout. Fail if it exits with an error."""
    process = subprocess.run(
        ["node", "--input-type=module", "-", *arguments],
        input=script,
        cwd=directory,
        env={**os.environ, **(env or {})},
        capture_output=True,
        text=True,
        timeout=timeout,
        check=False,
    )
    assert process.returncode == 0, process.stdout + process.stderr
    return process.stdout
