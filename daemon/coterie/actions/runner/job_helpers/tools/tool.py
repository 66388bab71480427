"""The base class of the tools that setup actions provide."""

import os
import re
from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from glob import escape
from pathlib import Path
from typing import ClassVar

from coterie.actions.runner.job_helpers.setup.programs import list_program_dirs, query_program
from coterie.actions.runner.job_helpers.setup.versions import Version, parse_version
from coterie.system.machine import get_architecture


@dataclass(frozen=True, slots=True)
class Release:
    """A downloadable version. `location` is a URL or a package name. `lts` is its name if it has long-term support."""

    location: str
    sha256: str = ""
    lts: str = ""


class Tool(ABC):
    """A tool in one job. `home` is the home of the machine's user, and `cache` is the job's tool cache.

    `options` come from the action's inputs. `warnings` collects the ways in which the result differs from the request.
    """

    name: str
    program: ClassVar[str]
    version_argument: ClassVar[str] = "--version"
    version_pattern: ClassVar[str]
    """A regular expression whose first group is the version in the output of `program version_argument`."""
    dir_globs: ClassVar[tuple[str, ...]]
    """The directories to search in addition to PATH."""

    def __init__(self, home: str, cache: Path, options: Mapping[str, str]) -> None:
        self.home = home
        self.cache = cache
        self.options = options
        self.warnings: list[str] = []

    @abstractmethod
    def list_releases(self, request: str) -> Mapping[Version, Release]:
        """Return the downloadable versions, including all that match `request`. Raise UserError on failure."""

    @abstractmethod
    def download(self, version: Version, release: Release, directory: Path) -> None:
        """Download a release into an empty directory. Raise UserError on failure."""

    def get_offline_range(self, request: str) -> str | None:
        """Return the range to use for an alias such as `latest` if no releases can be listed, or None for a range."""
        return "x" if request == "latest" else None

    def resolve_alias(self, alias: str, releases: Mapping[Version, Release]) -> str:
        """Return the range that an alias represents. Raise UserError if there is none."""
        return str(max((version for version in releases if version.is_final), default="x"))

    def prepare(self, version: Version, program: str) -> Path:
        """Return the directory of an installation whose `bin` can go to the front of PATH."""
        return Path(program).parent.parent

    def describe(self, version: Version, directory: Path) -> str:
        """Return the version in the form that the action outputs."""
        return str(version)

    def get_download_dir(self, version: Version) -> Path:
        return self.cache / self.program / str(version) / get_architecture()

    def find_installed(self) -> dict[Version, str]:
        """Return the installed programs by version. The first program of each version wins."""
        globs = (pattern.replace("{cache}", escape(str(self.cache))) for pattern in self.dir_globs)
        return self.query_versions(list_program_dirs(globs, self.home))

    def find_cached(self) -> dict[Version, str]:
        """Return those of the installed programs that are in the tool cache."""
        globs = (pattern.removeprefix("{cache}/") for pattern in self.dir_globs if pattern.startswith("{cache}/"))
        return self.query_versions(str(directory) for pattern in globs for directory in self.cache.glob(pattern))

    def find_downloaded(self, directory: Path) -> str | None:
        """Return the program in a download directory, or None if it is missing or does not run."""
        return next(iter(self.query_versions([str(directory / "bin")]).values()), None)

    def query_versions(self, directories: Iterable[str]) -> dict[Version, str]:
        versions: dict[Version, str] = {}
        for program in dict.fromkeys(program for directory in directories for program in self.list_programs(directory)):
            if os.access(program, os.X_OK) and (version := self.query_version(program)) is not None:
                versions.setdefault(version, program)
        return versions

    def list_programs(self, directory: str) -> Iterator[str]:
        program = os.path.realpath(os.path.join(directory, self.program))
        # A program that resolves to another name is a shim, whose target depends on the working directory.
        if os.path.basename(program) == self.program and os.path.basename(directory) != "shims":
            yield program

    def query_version(self, program: str) -> Version | None:
        match = re.search(self.version_pattern, query_program(program, self.version_argument))
        return match and parse_version(match[1].replace("_", "."))

    def link_programs(self, version: Version, program: str, names: Iterable[str]) -> Path:
        """Return a directory that links only to `names`, so that their neighbors do not shadow other tools in PATH."""
        directory = self.get_download_dir(version)
        if create_installation_dir(directory):
            for name in names:
                if (source := Path(program).with_name(name)).exists():
                    (directory / "bin" / name).symlink_to(source)
        return directory


def create_installation_dir(directory: Path) -> bool:
    """Create a directory with an empty `bin` in the job's tool cache. Return False if the job already has it.

    A symlink into the machine's tool cache is replaced, because the job may be unable to write there.
    """
    if directory.is_symlink():
        directory.unlink()
    if directory.exists():
        return False
    (directory / "bin").mkdir(parents=True)
    return True
