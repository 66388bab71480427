"""Rewrites the packages of a lock for the machines, which have the source tree at another path."""

import os
import re
import shlex
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Final
from urllib.parse import unquote, urlsplit

from coterie.client.lock_files import Table
from coterie.formats.package_sources import FROM_PYPI, is_pypi, remove_logins
from coterie_protocols.errors import UserError

_OTHER_SYSTEM: Final = re.compile(r"-(?:win|macosx|ios|android|pyodide|pyemscripten)[^-]*\.whl$")
_LOCK_KEYS: Final = ("lock-version", "created-by", "environments", "extras", "dependency-groups", "default-groups")
"""`requires-python` is missing, because a machine has only one Python. pip checks the requirement of each package."""
_SOURCE_KEYS: Final = ("name", "type", "commit-id", "subdirectory", "editable")
_NO_HASH: Final = {"unknown": ""}
"""The format requires a hash, but uv writes none for an index that has none."""


@dataclass(frozen=True, slots=True)
class Relocator:
    """Local packages must be in the source `tree`, and become relative to `directory`. The methods raise UserError."""

    tree: Path
    directory: Path

    def locate(self, path: Path, name: str) -> str:
        if not path.resolve().is_relative_to(self.tree.resolve()):
            raise UserError(
                f"the package {name} comes from {path}, which is outside the project and does not travel",
                "move it into the project, or name a requirements file instead",
            )
        return f"./{os.path.relpath(path.resolve(), self.directory.resolve())}"

    def rewrite_line(self, line: str, project: Path) -> str:
        """An exported path is relative to its project, or else a URL."""
        match = re.fullmatch(r"(-e )?(?:[\w.\[\],-]+ @ )?(\.[^;]*?|file://[^;]*?)( ;.*?)?(\s+--hash=.*)?", line)
        if match is None:
            return remove_logins(line)
        location = unquote(urlsplit(match[2]).path) if match[2].startswith("file:") else match[2]
        path = self.locate(project / location, location)
        return f"-e {shlex.quote(path)}" if match[1] else path + (match[3] or "")

    def rewrite_lock(self, lock: Table, project: Path, subject: object) -> Table:
        """Return what a machine needs of a pylock.toml whose paths are relative to `project`."""
        from packaging.pylock import Pylock, PylockValidationError  # slow to import

        rewritten: Table = {key: lock[key] for key in _LOCK_KEYS if key in lock}
        try:
            packages = [package for package in lock.get("packages", ()) if package["name"] != "coterie"]
            rewritten["packages"] = [self._rewrite_package(package, project) for package in packages]
            Pylock.from_dict(rewritten)
        except (PylockValidationError, KeyError, TypeError, AttributeError) as error:
            raise UserError(f"{subject} is not a valid lock file: {error}", "lock the project again") from None
        return rewritten

    def _rewrite_package(self, package: Table, project: Path) -> Table:
        name = package["name"]
        rewritten: Table = {
            key: package[key] for key in ("name", "version", "marker", "requires-python") if key in package
        }
        for key in ("vcs", "directory"):
            if key in package:
                rewritten[key] = self._rewrite_source(package[key], project, name, is_file=False)
        for key in ("archive", "sdist"):
            if key in package:
                rewritten[key] = self._rewrite_source(package[key], project, name, is_file=True)
        wheels = [self._rewrite_source(wheel, project, name, is_file=True) for wheel in package.get("wheels", ())]
        if wheels:  # one stays in any case, since the package's marker may exclude Linux
            rewritten["wheels"] = [wheel for wheel in wheels if not _is_for_other_system(wheel)] or wheels[:1]
        if "version" in package:
            _use_mirrors(filter(None, (rewritten.get("sdist"), *rewritten.get("wheels", ()))))
        return rewritten

    def _rewrite_source(self, source: Table, project: Path, name: str, *, is_file: bool) -> Table:
        """A file outside the tree keeps its path, which machines can share. Its hash shows whether they do."""
        rewritten: Table = {key: source[key] for key in _SOURCE_KEYS if key in source}
        if is_file:
            rewritten["hashes"] = source.get("hashes") or _NO_HASH
        url = source.get("url", "")
        if url and not url.startswith("file:"):
            return rewritten | {"url": remove_logins(url)}
        path = (project / (unquote(urlsplit(url).path) or source["path"])).resolve()
        if "commit-id" in source or (is_file and not path.is_relative_to(self.tree.resolve())):
            return rewritten | {"url": path.as_uri()}
        return rewritten | {"path": self.locate(path, name)}


def _is_for_other_system(wheel: Table) -> bool:
    return _OTHER_SYSTEM.search(wheel.get("name") or wheel.get("url") or wheel["path"]) is not None


def _use_mirrors(files: Iterable[Table]) -> None:
    for file in files:
        if is_pypi(file.get("url", "")) and "sha256" in file["hashes"]:
            file["url"] = FROM_PYPI + file["url"].rpartition("/")[2]
