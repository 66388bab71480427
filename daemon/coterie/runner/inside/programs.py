"""Finds and runs programs of the machine for the setup actions, Pythons above all, and compares their versions.

Ranges are `3.11`, `20.x`, `>=3.9 <3.13`, `3.8 - 3.10`. Source: github.com/npm/node-semver, "Ranges".
"""

import glob
import os
import re
import shutil
import subprocess
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Final

from coterie.sandbox.isolation.toolchains import found_toolchains
from coterie_protocols.errors import UserError

ASK_S_MAX: Final = 20.0
WORK_S_MAX: Final = 300.0


def folders_of_programs(elsewhere: Iterable[str], home: str) -> list[str]:
    """The folders of the search path, then those that the globs of `elsewhere` find.

    A version manager that its variable puts elsewhere is searched there, in the place of its folder below `home`.
    """
    folders = os.environ.get("PATH", "").split(":")
    places = {f"{{home}}/{each.root}/": f"{glob.escape(place)}/" for each, place in found_toolchains((home,))}
    for pattern in elsewhere:
        for usual, place in {**places, "{home}": glob.escape(home)}.items():
            pattern = pattern.replace(usual, place, 1)
        folders += sorted(glob.glob(pattern))
    return [folder for folder in folders if folder]


def answer_of(*command: str) -> str:
    """Runs a program and returns its output on both channels; empty if it fails: a wrapper that finds nothing, say."""
    try:
        told = subprocess.run(command, capture_output=True, text=True, timeout=ASK_S_MAX, check=False)
    except (OSError, subprocess.TimeoutExpired):
        return ""
    return told.stdout + told.stderr if told.returncode == 0 else ""


def run_program(*command: str, env: Mapping[str, str] | None = None) -> subprocess.CompletedProcess[str]:
    """Lets a program work, and waits for its end. Raises UserError where it takes too long."""
    try:
        return subprocess.run(command, capture_output=True, text=True, timeout=WORK_S_MAX, check=False, env=env)
    except subprocess.TimeoutExpired:
        raise UserError(f"{os.path.basename(command[0])} did not end within {WORK_S_MAX:.0f} s") from None


Version = tuple[int, ...]

_HYPHEN: Final = re.compile(r"(\S+)\s+-\s+(\S+)")
_PART: Final = re.compile(r"(>=|<=|~=|[<>=~^]?)\s*v?([\dx*]+(?:\.[\dx*]+){0,2})(?:-dev)?")
_TESTS: Final[dict[str, Callable[[Version, Version], bool]]] = {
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


def in_range(version: Version, range_: str) -> bool:
    """Does the version lie in the range? Raises ValueError for what is no range."""
    return any(_in_all(version, each) for each in range_.split("||"))


def _in_all(version: Version, range_: str) -> bool:
    parts = _HYPHEN.sub(r">=\1 <=\2", range_.strip())
    found = list(_PART.finditer(parts))
    if _PART.sub("", parts).strip(" ,") or not found:
        raise ValueError(range_)
    return all(_TESTS[part[1]](version, _bound(part[2])) for part in found)


def _bound(text: str) -> Version:
    """The numbers up to the first that may be any."""
    numbers: list[int] = []
    for part in text.split("."):
        if not part.isdigit():
            break
        numbers.append(int(part))
    return tuple(numbers)


_PROGRAM: Final = re.compile(r"python3\.(\d+)")
_ELSEWHERE: Final = (
    "{home}/.pyenv/versions/*/bin",
    "{home}/.local/share/uv/python/*/bin",
    "{home}/.asdf/installs/python/*/bin",
    "{home}/.local/share/mise/installs/python/*/bin",
    "{home}/.local/bin",
    "/opt/hostedtoolcache/Python/*/*/bin",
    "/usr/local/bin",
    "/usr/bin",
)


def pythons_here(home: str) -> dict[Version, list[str]]:
    """The interpreters by the version in their names; those of the search path come first.

    Shims of version managers are none: they choose by the folder that they are called in.
    """
    found: dict[Version, list[str]] = {}
    for folder in folders_of_programs(_ELSEWHERE, home):
        if os.path.basename(folder) == "shims" or not os.path.isdir(folder):
            continue
        for name in os.listdir(folder):
            program = _PROGRAM.fullmatch(name)
            path = os.path.realpath(os.path.join(folder, name))
            if program is None or not os.access(path, os.X_OK):
                continue
            same = found.setdefault((3, int(program[1])), [])
            if path not in same:
                same.append(path)
    return found


_LIKE_AN_INSTALLATION: Final = """
import site
import sys

site.PREFIXES.clear()  # it leaves out the packages of the machine, but not those of the user
with open("/proc/self/cmdline", "rb") as file:
    if b"get_interpreter_info" in file.read():
        sys.real_prefix = sys.base_prefix = sys.prefix
"""
"""Python runs it when it has found the environment's own packages.

uv passes over environments when it looks for the Python of `uv pip install --system`, `uv venv` and `uv run`. So when
uv asks, this one says that it is none; `real_prefix` keeps Debian's Pythons from naming other folders for packages.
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


def make_environment(python: str, folder: Path) -> bool:
    """Makes an environment in `folder` whose pip is as new as Coterie's own. Raises UserError.

    False where that does not run with this Python any more: then pip is the one that the Python brings. It is unpacked,
    and not installed as `venv` does it, which compiles all of it. `pip install --user` works there, as on GitHub, where
    `setup-python` gives no environment but the Python itself.
    """
    _run(python, "-m", "venv", "--system-site-packages", "--without-pip", str(folder))
    packages = next(folder.glob("lib/python3*/site-packages"))
    (packages / "_like_an_installation.py").write_text(_LIKE_AN_INSTALLATION)
    (packages / "_like_an_installation.pth").write_text("import _like_an_installation\n")
    has_new_pip = _copy_own_pip(packages)
    own = str(folder / "bin" / "python")
    if run_program(own, "-c", _UNPACK_PIP).returncode != 0:
        _run(own, "-m", "ensurepip", "--default-pip")
    return has_new_pip


def _copy_own_pip(packages: Path) -> bool:
    """Copies Coterie's own pip into an environment, if it runs with the Python there."""
    from importlib.metadata import PackageNotFoundError, distribution  # what most jobs do without

    try:
        pip = distribution("pip")
    except PackageNotFoundError:
        return False
    python = tuple(map(int, packages.parent.name.removeprefix("python").split(".")))
    if not in_range(python, pip.metadata["Requires-Python"] or "x"):
        return False
    for name in ("pip", f"pip-{pip.version}.dist-info"):
        shutil.copytree(str(pip.locate_file(name)), packages / name)
    return True


def _run(*command: str) -> None:
    done = run_program(*command)
    if done.returncode != 0:
        raise UserError(f"{command[0]} makes no environment: {(done.stdout + done.stderr).strip()}")
