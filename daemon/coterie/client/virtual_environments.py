"""Lists the packages of a virtual environment, and works out where they came from. The functions raise UserError.

An installer records the origin of a package only if that was a URL or a path. The index of any other one is in the
project's lock file or in the caller's settings.
"""

import json
import re
import shlex
from collections.abc import Iterator
from importlib.metadata import Distribution, distributions
from pathlib import Path
from typing import Final
from urllib.parse import unquote, urlsplit

from coterie.client.lock_files import (
    PDM_LOCK,
    PROJECT_FILE,
    UV_LOCK,
    Table,
    find_locks,
    find_workspace,
    get_table,
    is_pylock,
    read_project_file,
    read_toml,
)
from coterie.client.package_indexes import choose_indexes
from coterie.client.project_indexes import find_in_lists, find_in_manifests
from coterie.client.python_projects import Packages, resolve_with_uv
from coterie.client.relocated_packages import Relocator
from coterie.formats.generated_steps import NO_DEPENDENCIES
from coterie.formats.package_sources import digest_code, is_other_index, is_pypi, name_build, remove_logins
from coterie_protocols.errors import UserError

_PATCHED: Final = ("setuptools", "wheel")
"""Linux distributions put their own builds of these into new environments."""


def read_environment(environment: Path, relocator: Relocator) -> Packages:
    """The versions are installed without their dependencies, because they are what the user has."""
    sites = [str(site) for site in environment.glob("lib/python*/site-packages")]
    if not sites:
        raise UserError(f"{environment} has no site-packages", "create the virtual environment on this machine")
    lines: set[str] = set()
    indexed: dict[str, Distribution] = {}
    for package in distributions(path=sites):
        name = package.name
        if name in (None, "pip", "coterie"):
            continue
        origin = json.loads(package.read_text("direct_url.json") or "{}")
        if origin:
            lines.add(_format_origin(name, origin, relocator))
        else:
            indexed[_normalize(name)] = package
    project = _find_project(environment, relocator)
    is_from_uv = any((package.read_text("INSTALLER") or "").strip() == "uv" for package in indexed.values())
    indexes = choose_indexes(project, "uv" if is_from_uv else "pip", environment)
    versions = {name: package.version for name, package in indexed.items()}
    locked, hashed = _take_locked(project, versions)
    pins = [f"{name}=={version}" for name, version in versions.items()]
    named = [*find_in_lists(project), *find_in_manifests(project, is_locked=bool(find_locks(project)))] if pins else []
    if pins and indexes.needs_uv:
        locked += resolve_with_uv(pins, project, NO_DEPENDENCIES, "--python", str(environment.resolve()))["packages"]
        pins = []
    lock = {"lock-version": "1.0", "created-by": "coterie", "packages": locked}
    return Packages(
        [NO_DEPENDENCIES, *sorted([*lines, *pins]), *hashed],
        indexes,
        relocator.rewrite_lock(lock, project, f"the lock of {project}") if locked else None,
        {
            name: {name_build(package): digest_code(package)}
            for name, package in sorted(indexed.items())
            if name not in _PATCHED and name_build(package) and package.read_text("RECORD")
        },
        named,
    )


def _normalize(name: str) -> str:
    return re.sub(r"[-_.]+", "-", name).lower()


def _format_origin(name: str, origin: Table, relocator: Relocator) -> str:
    """See PEP 610."""
    url = remove_logins(origin["url"])
    fragment: list[str] = []
    if "vcs_info" in origin:
        url = f"{origin['vcs_info']['vcs']}+{url}@{origin['vcs_info']['commit_id']}"
    elif url.startswith("file:"):
        path = relocator.locate(Path(unquote(urlsplit(url).path)), name)
        return f"-e {shlex.quote(path)}" if origin.get("dir_info", {}).get("editable") else path
    elif "sha256" in origin.get("archive_info", {}).get("hashes", {}):
        fragment.append(f"sha256={origin['archive_info']['hashes']['sha256']}")
    if "subdirectory" in origin:
        fragment.append(f"subdirectory={origin['subdirectory']}")
    return f"{name} @ {url}#{'&'.join(fragment)}".removesuffix("#")


def _find_project(environment: Path, relocator: Relocator) -> Path:
    """An environment is in its project, unless a tool such as Poetry keeps it elsewhere."""
    directory, tree = relocator.directory.resolve(), relocator.tree.resolve()
    enclosing = [top for top in (directory, *directory.parents) if top.is_relative_to(tree)]
    candidates = (environment.resolve().parent, *enclosing)
    return next((top for top in candidates if (top / PROJECT_FILE).is_file() or find_locks(top)), directory)


def _take_locked(project: Path, versions: dict[str, str]) -> tuple[list[Table], list[str]]:
    """Remove from `versions` the packages that the project gets from another index than PyPI.

    Return them as packages of a pylock.toml, or if their lock has no URLs, as lines of a requirements file.
    """
    packages: list[Table] = []
    lines: list[str] = []
    bound: set[str] = set()
    for top in {project, find_workspace(project)}:
        sources = get_table(read_project_file(top), "tool", "uv", "sources")
        bound.update(map(_normalize, sources))
    for lock in find_locks(project):
        try:
            entries = list(_read_entries(lock, bound))
        except (KeyError, TypeError, AttributeError, ValueError):
            raise UserError(f"{lock} is not a valid lock file", "lock the project again") from None
        matches = [entry for entry in entries if versions.get(entry["name"]) == entry["version"]]
        for entry in matches:
            if versions.pop(entry["name"], None) is None:  # another platform has it from another index
                continue
            if "pin" in entry:
                lines += (*entry["options"], entry["pin"])
            else:
                wheels = [wheel for other in matches if other["name"] == entry["name"] for wheel in other["wheels"]]
                packages.append(entry | {"wheels": wheels})
        bound.update(entry["name"] for entry in entries if entry.get("options"))
    name = min(bound & versions.keys(), default=None)
    if name is not None:
        raise UserError(
            f"the project takes {name} from its own source or index, but no lock file has version {versions[name]}",
            "lock the project, and bring the virtual environment up to date",
        )
    return packages, list(dict.fromkeys(lines))


def _read_entries(lock: Path, bound: set[str]) -> Iterator[Table]:
    """Yield the packages that are `bound` to a source, or that some platform gets from another index than PyPI."""
    document = read_toml(lock)
    if is_pylock(lock):
        entries = [package for package in document["packages"] if "wheels" in package or "sdist" in package]
    elif lock.name == UV_LOCK:
        registered = [package for package in document.get("package", ()) if "registry" in package["source"]]
        entries = [_convert_uv_package(package, lock.parent) for package in registered]
    else:
        yield from _read_hashed_entries(document, lock)
        return
    private = {entry["name"] for entry in entries if not all(is_pypi(file.get("url", "")) for file in _files(entry))}
    for entry in entries:
        if entry["name"] in private or entry["name"] in bound:
            files = {key: entry[key] for key in ("sdist", "wheels") if key in entry}
            yield {"name": entry["name"], "version": entry.get("version"), "wheels": [], **files}


def _files(entry: Table) -> list[Table]:
    return [*entry.get("wheels", ()), *filter(None, [entry.get("sdist")])]


def _convert_uv_package(package: Table, project: Path) -> Table:
    def convert(file: Table) -> Table:
        hashes = dict([file["hash"].split(":")]) if "hash" in file else {}
        if "url" in file:
            return {"url": file["url"], "hashes": hashes}
        return {"path": str(project / package["source"]["registry"] / file["path"]), "hashes": hashes}

    entry = {"name": package["name"], "version": package["version"]}
    entry["wheels"] = [convert(wheel) for wheel in package.get("wheels", ())]
    return entry | ({"sdist": convert(package["sdist"])} if "sdist" in package else {})


def _read_hashed_entries(document: Table, lock: Path) -> Iterator[Table]:
    """Poetry records the index of each package. PDM does not, so each can come from any of the project's.

    It can also come from an index in the user's own settings of PDM, and then only its hash keeps another one out.
    """
    shared = [source["url"] for source in get_table(read_project_file(lock.parent), "tool", "pdm").get("source", ())]
    for package in document.get("package", ()):
        source = package.get("source", {})
        urls = [source["url"]] if source.get("type") == "legacy" else shared
        options = [f"--extra-index-url {remove_logins(url)}" for url in urls if is_other_index(url)]
        hashes = [f"--hash={file['hash']}" for file in package.get("files", ()) if file["hash"].startswith("sha")]
        if hashes and (options or lock.name == PDM_LOCK):
            name = _normalize(package["name"])
            pin = " ".join((f"{name}=={package['version']}", *hashes))
            yield {"name": name, "version": package["version"], "options": options, "pin": pin}
