"""Finds and runs local programs, mainly Python interpreters, for the setup actions, and matches version ranges.

Example ranges: `3.11`, `20.x`, `>=3.9 <3.13`, `3.8 - 3.10`. Source: github.com/npm/node-semver, "Ranges".
"""

import glob
import os
import re
import shutil
import subprocess
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Final

from coterie.sandbox.isolation.toolchains import find_toolchains
from coterie_protocols.errors import UserError

QUERY_S_MAX: Final = 20.0
RUN_S_MAX: Final = 300.0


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
        process = subprocess.run(command, capture_output=True, text=True, timeout=QUERY_S_MAX, check=False)
    except (OSError, subprocess.TimeoutExpired):
        return ""
    return process.stdout + process.stderr if process.returncode == 0 else ""


def run_program(*command: str, env: Mapping[str, str] | None = None) -> subprocess.CompletedProcess[str]:
    """Run a program to completion. Raise UserError if it times out."""
    try:
        return subprocess.run(command, capture_output=True, text=True, timeout=RUN_S_MAX, check=False, env=env)
    except subprocess.TimeoutExpired:
        raise UserError(f"{os.path.basename(command[0])} timed out after {RUN_S_MAX:.0f} s") from None


Version = tuple[int, ...]

_HYPHEN: Final = re.compile(r"(\S+)\s+-\s+(\S+)")
_PART: Final = re.compile(r"(>=|<=|~=|[<>=~^]?)\s*v?([\dx*]+(?:\.[\dx*]+){0,2})(?:-dev)?")
_COMPARATORS: Final[dict[str, Callable[[Version, Version], bool]]] = {
    "": lambda version, bound: version[: len(bound)] == bound,
    "=": lambda version, bound: version[: len(bound)] == bound,
    ">=": lambda version, bound: version[: len(bound)] >= bound,
    "<=": lambda version, bound: version[: len(bound)] <= bound,
    ">": lambda version, bound: version[: len(bound)] > bound,
    "<": lambda version, bound: version[: len(bound)] < bound,
    "~": lambda version, bound: version[: min(len(bound), 2)] == bound[:2] and version >= bound,
    "~=": lambda version, bound: version[: max(len(bound) - 1, 1)] == bound[:-1] and version >= bound,
    "^": lambda version, bound: version[:1] == bound[:1] and version >= bound,
}


def is_in_range(version: Version, range_: str) -> bool:
    """Return whether `version` satisfies the range. Raise ValueError if the range is invalid."""
    return any(_satisfies_all(version, alternative) for alternative in range_.split("||"))


def _satisfies_all(version: Version, range_: str) -> bool:
    parts = _HYPHEN.sub(r">=\1 <=\2", range_.strip())
    constraints = list(_PART.finditer(parts))
    if _PART.sub("", parts).strip(" ,") or not constraints:
        raise ValueError(range_)
    return all(_COMPARATORS[part[1]](version, _parse_bound(part[2])) for part in constraints)


def _parse_bound(text: str) -> Version:
    """Return the version components before the first wildcard."""
    numbers: list[int] = []
    for part in text.split("."):
        if not part.isdigit():
            break
        numbers.append(int(part))
    return tuple(numbers)


_PYTHON_NAME: Final = re.compile(r"python3\.(\d+)")
_PYTHON_DIR_GLOBS: Final = (
    "{home}/.pyenv/versions/*/bin",
    "{home}/.local/share/uv/python/*/bin",
    "{home}/.asdf/installs/python/*/bin",
    "{home}/.local/share/mise/installs/python/*/bin",
    "{home}/.local/bin",
    "/opt/hostedtoolcache/Python/*/*/bin",
    "/usr/local/bin",
    "/usr/bin",
)


def find_local_pythons(home: str) -> dict[Version, list[str]]:
    """Return the interpreters by the version in their file names, with those in PATH first.

    Version manager shims are skipped, because their target depends on the working directory.
    """
    interpreters: dict[Version, list[str]] = {}
    for directory in list_program_dirs(_PYTHON_DIR_GLOBS, home):
        if os.path.basename(directory) == "shims" or not os.path.isdir(directory):
            continue
        for name in os.listdir(directory):
            program = _PYTHON_NAME.fullmatch(name)
            path = os.path.realpath(os.path.join(directory, name))
            if program is None or not os.access(path, os.X_OK):
                continue
            same_version = interpreters.setdefault((3, int(program[1])), [])
            if path not in same_version:
                same_version.append(path)
    return interpreters


_STARTUP_HOOK: Final = """
import site
import sys

site.PREFIXES.clear()  # exclude system site-packages, but not user site-packages
with open("/proc/self/cmdline", "rb") as file:
    if b"get_interpreter_info" in file.read():
        sys.real_prefix = sys.base_prefix = sys.prefix
"""
"""Code that Python runs after adding the environment's site-packages.

uv skips virtual environments when it looks for the Python for `uv pip install --system`, `uv venv` and `uv run`. When
uv queries the interpreter, this hook makes it appear to be a system installation. `real_prefix` stops Debian's Python
from reporting different package directories.
"""
_UNPACK_PIP: Final = """
import glob, os, sys, sysconfig, zipfile
packages = sysconfig.get_path("purelib")
try:
    import ensurepip
    wheels = glob.glob(os.path.join(os.path.dirname(ensurepip.__file__), "_bundled", "*.whl"))
except ImportError:
    wheels = []
for wheel in wheels:
    if not os.path.exists(os.path.join(packages, os.path.basename(wheel).split("-")[0])):
        zipfile.ZipFile(wheel).extractall(packages)
if not os.path.exists(os.path.join(packages, "pip")):
    sys.exit(1)
for name in ("pip", "pip3", "pip%d.%d" % sys.version_info[:2]):
    script = os.path.join(os.path.dirname(sys.executable), name)
    with open(script, "w") as file:
        file.write("#!%s\\nimport runpy\\nrunpy.run_module('pip', run_name='__main__')\\n" % sys.executable)
    os.chmod(script, 0o755)
"""


def create_environment(python: str, directory: Path) -> bool:
    """Create a virtual environment in `directory` with Coterie's version of pip. Raise UserError on failure.

    Return False if that pip does not support this Python, in which case the interpreter's bundled pip is used. Pip is
    unpacked rather than installed by `venv`, which would byte-compile all of it. `pip install --user` works in the
    environment, as it does on GitHub, where `setup-python` provides a full installation.
    """
    _run_checked(python, "-m", "venv", "--system-site-packages", "--without-pip", str(directory))
    packages = next(directory.glob("lib/python3*/site-packages"))
    (packages / "_like_an_installation.py").write_text(_STARTUP_HOOK)
    (packages / "_like_an_installation.pth").write_text("import _like_an_installation\n")
    has_new_pip = _copy_bundled_pip(packages)
    venv_python = str(directory / "bin" / "python")
    if run_program(venv_python, "-c", _UNPACK_PIP).returncode != 0:
        _run_checked(venv_python, "-m", "ensurepip", "--default-pip")
    return has_new_pip


def _copy_bundled_pip(packages: Path) -> bool:
    """Copy Coterie's pip into an environment if it supports that Python. Return whether it was copied."""
    from importlib.metadata import PackageNotFoundError, distribution  # lazy: most jobs do not need it

    try:
        pip = distribution("pip")
    except PackageNotFoundError:
        return False
    python = tuple(map(int, packages.parent.name.removeprefix("python").split(".")))
    if not is_in_range(python, pip.metadata["Requires-Python"] or "x"):
        return False
    for name in ("pip", f"pip-{pip.version}.dist-info"):
        shutil.copytree(str(pip.locate_file(name)), packages / name)
    return True


def _run_checked(*command: str) -> None:
    process = run_program(*command)
    if process.returncode != 0:
        raise UserError(
            f"{command[0]} failed to create a virtual environment: {(process.stdout + process.stderr).strip()}"
        )
