"""Creates a job's own Python installation from an interpreter that the job must not modify.

Python locates its installation from the path of its executable. A copy of the executable next to symlinks to the
standard library is therefore a complete installation with its own site-packages, and not a virtual environment. Tools
such as Poetry and uv treat the two differently.
"""

import json
import os
import shutil
import zipfile
from importlib.metadata import distribution
from pathlib import Path
from typing import Any, Final

from coterie.actions.runner.job_helpers import log_line
from coterie.actions.runner.job_helpers.setup.programs import query_program, run_checked, run_program
from coterie.actions.runner.job_helpers.setup.versions import Version, is_in_range

_DESCRIBE: Final = """
import json, sys, sysconfig
settings = {name: sysconfig.get_config_var(name) or "" for name in ("LIBDIR", "LIBPC", "LDVERSION", "WHEEL_PKG_DIR")}
print(json.dumps(dict(
    sysconfig.get_paths(), prefix=sys.prefix, version=sys.version_info[:3], name=sys.implementation.name, **settings
)))
"""
_PRIVATE_ENTRIES: Final = ("site-packages", "dist-packages", "EXTERNALLY-MANAGED")
"""The entries of the standard library's directory that belong to the machine's installation only."""


def create_installation(python: str, directory: Path) -> None:
    """Fill `directory`, which has an empty `bin`, in the layout of GitHub's runners. Raise UserError on failure."""
    base = _describe(python)
    executable = directory / "bin" / os.path.basename(python)
    shutil.copy(python, executable)
    _link_libraries(base, Path(python).parent, directory)
    if query_program(str(executable), "-I", "-c", "import sys; print(sys.prefix)") != f"{directory}\n":
        log_line(f"{python} cannot be relocated, so the job gets a virtual environment")
        shutil.rmtree(directory)
        run_checked(python, "-m", "venv", "--without-pip", str(directory))
        executable = directory / "bin" / "python"
    minor = "{}.{}".format(*base["version"])
    for name in ("python", "python3", f"python{minor}", *(("pypy", "pypy3") if base["name"] == "pypy" else ())):
        _link(directory / "bin" / name, Path(executable.name), must_exist=False)
    (directory / "python").write_text('#!/bin/sh\nexec "$(dirname "$0")/bin/python" "$@"\n')
    (directory / "python").chmod(0o755)
    _link_build_files(base, Path(python).parent, directory)
    _add_pip(base, directory, minor)


def _describe(python: str) -> dict[str, Any]:
    description: dict[str, Any] = json.loads(run_checked(python, "-I", "-c", _DESCRIBE))
    return description


def _link(link: Path, target: Path, must_exist: bool = True) -> None:
    if not os.path.lexists(link) and (target.exists() or not must_exist):
        link.parent.mkdir(parents=True, exist_ok=True)
        link.symlink_to(target)


def _link_libraries(base: dict[str, Any], bin_dir: Path, directory: Path) -> None:
    stdlib = Path(base["stdlib"])
    for entry in stdlib.iterdir():
        if entry.name not in _PRIVATE_ENTRIES:
            _link(directory / stdlib.parent.name / stdlib.name / entry.name, entry)
    for library in bin_dir.glob("lib*.so*"):  # PyPy
        _link(directory / "bin" / library.name, library)
    for library_dir in (stdlib.parent, Path(base["LIBDIR"] or stdlib.parent)):
        for library in library_dir.glob(f"libpython{base['LDVERSION']}.*"):
            _link(directory / "lib" / library.name, library)


def _link_build_files(base: dict[str, Any], bin_dir: Path, directory: Path) -> None:
    """Link the headers, `python3-config` and the pkg-config files, which are needed to build C code."""
    version, include = base["LDVERSION"], Path(base["include"])
    _link(directory / "include" / include.name, include)
    for name in ("python", "python3", f"python{version}"):
        _link(directory / "bin" / f"{name}-config", bin_dir / f"python{version}-config")
    for suffix in (".pc", "-embed.pc"):
        for pkgconfig_dir in (Path(base["prefix"], "lib", "pkgconfig"), Path(base["LIBPC"])):
            for name in ("python3", f"python-{version}"):
                _link(directory / "lib/pkgconfig" / f"{name}{suffix}", pkgconfig_dir / f"python-{version}{suffix}")


def _add_pip(base: dict[str, Any], directory: Path, minor: str) -> None:
    """Add Coterie's version of pip or, if that is too new for this Python, the newest one that supports it.

    Wheels are unpacked rather than installed, which would byte-compile all of them.
    """
    python = str(directory / "bin" / "python")
    own = _describe(python)
    _link(Path(own["scripts"]), directory / "bin")  # Debian's Python installs scripts into local/bin
    packages = Path(own["purelib"])
    packages.mkdir(parents=True, exist_ok=True)
    pip = distribution("pip")
    supports_pip = is_in_range(Version(tuple(base["version"])), pip.metadata["Requires-Python"] or "x")
    if supports_pip:
        for name in ("pip", f"pip-{pip.version}.dist-info"):
            shutil.copytree(str(pip.locate_file(name)), packages / name)
    for wheel_dir in filter(None, (f"{base['stdlib']}/ensurepip/_bundled", base["WHEEL_PKG_DIR"])):
        for wheel in Path(wheel_dir).glob("*.whl"):
            if not (packages / wheel.name.partition("-")[0]).exists():
                with zipfile.ZipFile(wheel) as archive:
                    archive.extractall(packages)
    for name in ("pip", "pip3", f"pip{minor}"):
        (directory / "bin" / name).write_text(
            f"#!{python}\nimport runpy\nrunpy.run_module('pip', run_name='__main__')\n"
        )
        (directory / "bin" / name).chmod(0o755)
    options = ("--quiet", "--retries", "0", "--timeout", "5", "--disable-pip-version-check")
    if not supports_pip and run_program(python, "-m", "pip", "install", *options, "--upgrade", "pip").returncode:
        log_line("Using the interpreter's bundled pip: cannot get a newer version from the package index")
