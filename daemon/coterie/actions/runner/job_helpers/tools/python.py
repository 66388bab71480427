"""CPython and PyPy. Missing versions are downloaded with uv."""

import os
import re
from collections.abc import Iterator, Mapping
from functools import cached_property
from glob import glob
from pathlib import Path
from typing import Final

from coterie.actions.runner.job_helpers.setup.programs import query_program, run_checked
from coterie.actions.runner.job_helpers.setup.versions import Version, is_in_range, parse_version
from coterie.actions.runner.job_helpers.tools.python_installation import create_installation
from coterie.actions.runner.job_helpers.tools.tool import Release, Tool, create_installation_dir
from coterie.actions.runner.job_helpers.tools.uv import Uv
from coterie.system.machine import get_architecture
from coterie_protocols.errors import UserError

_NAMES: Final = {"cpython": "Python", "freethreaded": "Free-threaded Python", "pypy": "PyPy"}
_PRINT_VERSION: Final = """
import sys
major, minor, micro, stage, number = sys.version_info
print("freethreaded" if "t" in getattr(sys, "abiflags", "") else sys.implementation.name)
print("%d.%d.%d" % (major, minor, micro) + ("" if stage == "final" else "%s%d" % (stage, number)))
"""
_PRINT_PYPY_VERSION: Final = "import sys; print('%d.%d.%d' % sys.pypy_version_info[:3])"
_UV_KEY: Final = re.compile(r"^(cpython|pypy)-([\w.]+)(\+freethreaded)?-linux-\S+", re.MULTILINE)


class Python(Tool):
    """The options are `variant` (cpython, freethreaded or pypy) and `pypy-range`, for the version of PyPy itself."""

    program = "python"
    dir_globs = (
        "{cache}/Python/*/*/bin",
        "{cache}/PyPy/*/*/bin",
        "{home}/.pyenv/versions/*/bin",
        "{home}/.local/share/uv/python/*/bin",
        "{home}/.asdf/installs/python/*/bin",
        "{home}/.local/share/mise/installs/python/*/bin",
        "{home}/.local/bin",
        "/usr/local/bin",
        "/usr/bin",
    )

    def __init__(self, home: str, cache: Path, options: Mapping[str, str]) -> None:
        super().__init__(home, cache, options)
        self._variant = options.get("variant", "cpython")
        self.name = _NAMES[self._variant]

    def get_offline_range(self, request: str) -> None:
        """Return None, because Python has no aliases."""

    def get_download_dir(self, version: Version) -> Path:
        return self.cache / f"{self._variant}-builds" / str(version) / get_architecture()

    def list_programs(self, directory: str) -> Iterator[str]:
        """Yield the interpreters. Shims are skipped, because their target depends on the working directory."""
        if os.path.basename(directory) != "shims":
            pattern = re.compile(r"pypy3(?:\.\d+)?" if self._variant == "pypy" else r"python3\.\d+t?")
            # `glob` skips a directory that it cannot read. `os.access` could not tell, because it ignores Landlock.
            names = sorted(filter(pattern.fullmatch, glob("*", root_dir=directory)))
            yield from (os.path.realpath(os.path.join(directory, name)) for name in names)

    def query_version(self, program: str) -> Version | None:
        variant, _, version = query_program(program, "-I", "-S", "-c", _PRINT_VERSION).partition("\n")
        return parse_version(version.partition("\n")[0]) if variant == self._variant else None

    def find_downloaded(self, directory: Path) -> str | None:
        return next(iter(self.query_versions(map(str, directory.glob("*/bin"))).values()), None)

    @cached_property
    def _uv(self) -> str:
        uv = Uv(self.home, self.cache, {})
        if installed := uv.find_installed():
            return installed[max(installed)]
        releases = uv.list_releases("x")
        version = max(version for version in releases if version.is_final)
        uv.download(version, releases[version], directory := uv.get_download_dir(version))
        return str(directory / "bin" / "uv")

    def _run_uv(self, *arguments: str, directory: Path) -> str:
        env = {name: value for name, value in os.environ.items() if name != "UV_NO_MANAGED_PYTHON"}
        env |= {"UV_PYTHON_INSTALL_DIR": str(directory), "UV_PYTHON_INSTALL_BIN": "0", "UV_HTTP_RETRIES": "1"}
        env |= {"UV_PYTHON_DOWNLOADS": "automatic", "UV_PYTHON_PREFERENCE": "only-managed"}  # or it lists no downloads
        env["PATH"] = "/usr/bin:/bin"  # uv queries every interpreter in PATH, which is slow for shims
        return run_checked(self._uv, "--no-progress", "python", *arguments, env=env)

    def list_releases(self, request: str) -> Mapping[Version, Release]:
        releases: dict[Version, Release] = {}
        for key in _UV_KEY.finditer(self._run_uv("list", "--all-versions", directory=self.cache / "no-pythons")):
            if ("freethreaded" if key[3] else key[1]) == self._variant and (version := parse_version(key[2])):
                releases.setdefault(version, Release(key[0]))
        return releases

    def download(self, version: Version, release: Release, directory: Path) -> None:
        try:
            self._run_uv("install", release.location, directory=directory)
        except UserError as error:
            raise UserError(f"uv: {error.message}") from None

    def prepare(self, version: Version, program: str) -> Path:
        architecture = get_architecture() + ("-freethreaded" if self._variant == "freethreaded" else "")
        directory = self.cache / ("PyPy" if self._variant == "pypy" else "Python") / str(version) / architecture
        if create_installation_dir(directory):
            create_installation(program, directory)
        return directory

    def describe(self, version: Version, directory: Path) -> str:
        if self._variant != "pypy":
            return f"{version}t" if self._variant == "freethreaded" else str(version)
        pypy = parse_version(run_checked(str(directory / "bin" / "python"), "-I", "-c", _PRINT_PYPY_VERSION).strip())
        if (range_ := self.options.get("pypy-range")) and not (pypy and is_in_range(pypy, range_)):
            self.warnings.append(f"Using PyPy {pypy} instead of {range_}: only the Python version can be selected.")
        return f"pypy{version}-{pypy}"
