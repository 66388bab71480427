"""Finds and runs local programs for the setup actions."""

import glob
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterable, Mapping, Sequence
from importlib import import_module
from typing import Final

from coterie.sandbox.isolation.toolchains import find_toolchains
from coterie_protocols.errors import UserError

QUERY_S_MAX: Final = 20.0
RUN_S_MAX: Final = 600.0
_EXCEPTION: Final = re.compile(r"\w*Error(?: \[\w+\])?: ")
"""Matches an uncaught exception. Node.js prints the stack and its own version after that line."""
_PROJECT_VARIABLES: Final = ("PIP_USER", "PIP_CONSTRAINT", "PIP_REQUIRE_HASHES", "PIP_NO_DEPS", "LD_LIBRARY_PATH")
"""Settings for the project's own packages, which would break the installation of a tool."""


def list_program_dirs(extra_globs: Iterable[str], home: str) -> list[str]:
    """Return the directories in PATH, followed by those that match `extra_globs`.

    If an environment variable relocates a version manager, that location replaces its default under `home`.
    """
    directories = os.environ.get("PATH", "").split(":")
    relocations = {
        f"{{home}}/{toolchain.root}/": f"{glob.escape(location)}/" for toolchain, location in find_toolchains((home,))
    }
    for pattern in extra_globs:
        for default_location, location in {**relocations, "{home}": glob.escape(home)}.items():
            pattern = pattern.replace(default_location, location, 1)
        directories += sorted(glob.glob(pattern))
    return [directory for directory in directories if directory]


def query_program(*command: str) -> str:
    """Return a program's stdout and stderr, or "" if it fails (for example, a shim with no installed version)."""
    try:
        process = subprocess.run(
            command, capture_output=True, text=True, errors="replace", timeout=QUERY_S_MAX, check=False
        )
    except (OSError, subprocess.TimeoutExpired):
        return ""
    return process.stdout + process.stderr if process.returncode == 0 else ""


def run_program(*command: str, env: Mapping[str, str] | None = None) -> subprocess.CompletedProcess[str]:
    """Run a program to completion. Raise UserError if it times out."""
    try:
        return subprocess.run(
            command, capture_output=True, text=True, errors="replace", timeout=RUN_S_MAX, check=False, env=env
        )
    except subprocess.TimeoutExpired:
        raise UserError(f"{os.path.basename(command[0])} timed out after {RUN_S_MAX:.0f} s") from None


def run_checked(*command: str, env: Mapping[str, str] | None = None) -> str:
    """Run a program and return its stdout. Raise UserError with its most specific error line on failure."""
    name = os.path.basename(command[0])
    if shutil.which(command[0]) is None:
        raise UserError(f"{name} is not installed")
    process = run_program(*command, env=env)
    if process.returncode == 0:
        return process.stdout
    lines = [line.strip() for line in process.stderr.splitlines() if line.strip()]
    npm_errors = [line for line in lines if line.startswith(("npm ERR", "npm error")) and " code " not in line]
    exceptions = [line for line in reversed(lines) if _EXCEPTION.match(line)]
    causes = (*npm_errors, *exceptions, *lines[-1:], f"{name} exited with code {process.returncode}")
    raise UserError(causes[0])


def run_npm(*arguments: str, npm: Sequence[str] = ("npm",)) -> str:
    """Run npm without side effects on the project, and return its stdout. Raise UserError on failure."""
    options = ("--no-save", "--no-package-lock", "--ignore-scripts", "--no-audit", "--no-fund", "--no-engine-strict")
    return run_checked(*npm, *arguments, *options, "--fetch-retries=1", "--fetch-retry-mintimeout=500")


def run_pip(*arguments: str) -> str:
    """Run Coterie's pip and return its stdout. Raise UserError on failure."""
    options = ("--disable-pip-version-check", "--no-input", "--retries=1", "--timeout=15")
    env = {name: value for name, value in os.environ.items() if name not in _PROJECT_VARIABLES}
    return run_checked(sys.executable, "-I", "-m", "pip", *options, *arguments, env=env)


def read_output(command: list[str], directory: str) -> dict[str, str]:
    """Run a command in `directory`, and return its stdout as `output`. This is a helper task."""
    os.chdir(directory)
    return {"output": run_checked(*command).strip()}


def check() -> dict[str, str]:
    """Load the libraries that helpers need, to find out whether they work in a container. This is a helper task."""
    for module in ("hashlib", "ssl", "zlib"):
        import_module(module)
    return {}
