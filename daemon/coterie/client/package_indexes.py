"""Finds the package indexes that the caller has configured for pip or uv."""

import netrc
import os
import shutil
import tomllib
from collections.abc import Collection, Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, Literal
from urllib.parse import unquote, urlsplit

from coterie.formats.package_sources import (
    has_login,
    is_other_index,
    is_pypi,
    is_remote,
    normalize_index,
    remove_logins,
)
from coterie.system.pip_settings import (
    EXTRA_INDEXES,
    INDEX,
    LINKS,
    LOCATIONS,
    NO_INDEX,
    TRUSTED_HOSTS,
    Settings,
    read_pip_settings,
)
from coterie_protocols.errors import UserError

Installer = Literal["pip", "uv"]
_TRUE: Final = ("1", "true", "yes", "on", "y", "t")


@dataclass(frozen=True, slots=True)
class ConfiguredIndexes:
    """`settings` can contain logins. They are empty if the caller uses only PyPI."""

    installer: Installer
    settings: Settings
    published: Collection[str] = ()
    """The locations that a pyproject.toml names, which travels with the project."""

    @property
    def needs_uv(self) -> bool:
        """uv takes a package from the first index that has it, and pip from whichever has the highest version."""
        return self.installer == "uv" and (EXTRA_INDEXES in self.settings or LINKS in self.settings)

    def list_remote(self) -> list[str]:
        locations = (location for option in LOCATIONS for location in self.settings.get(option, ()))
        return [normalize_index(url) for url in locations if is_other_index(url)]

    def list_private(self) -> list[str]:
        """Return the remote indexes that only the caller's own settings name."""
        return [url for url in self.list_remote() if url not in self.published]

    def list_guarded(self) -> list[str]:
        """Return the indexes for which the caller has a login."""
        urls = [url for option in LOCATIONS for url in self.settings.get(option, ()) if is_remote(url)]
        known: set[str] = set()
        with suppress(OSError, netrc.NetrcParseError):  # pip ignores such a file too
            known.update(netrc.netrc(os.environ.get("NETRC") or Path.home() / ".netrc").hosts)
        return [remove_logins(url) for url in urls if has_login(url) or urlsplit(url).hostname in known]

    def prepare(self, tree: Path, directory: Path) -> Settings:
        """Return the settings that make a machine's pip, in `directory` of the source `tree`, use the same indexes."""
        settings: Settings = {}
        if self.settings.keys() & {INDEX, NO_INDEX}:  # the machine's further indexes would compete
            settings = {EXTRA_INDEXES: [], LINKS: []}
        if self.settings.keys() & {INDEX, EXTRA_INDEXES}:
            settings[NO_INDEX] = ["0"]
        for option, words in self.settings.items():
            settings[option] = [_relocate(word, tree, directory) for word in words] if option in LOCATIONS else words
        return settings


def choose_indexes(directory: Path, installer: Installer | None, environment: Path | None = None) -> ConfiguredIndexes:
    """Return the indexes of the `installer`, or those of the other one if it has none. Raise UserError.

    If the installer is unknown, the two must agree. uv reads its settings from `directory`, and pip also from the
    virtual `environment`.
    """
    environment = environment or _find_environment(directory)
    pip = ConfiguredIndexes("pip", _select_effective(read_pip_settings(environment)))
    uv = read_uv_indexes(directory)
    if not (pip.list_remote() and uv.list_remote()):
        return uv if uv.list_remote() or (uv.settings and not pip.list_remote()) else pip
    if installer is not None:
        return uv if installer == "uv" else pip
    if set(pip.list_remote()) != set(uv.list_remote()):
        raise UserError(
            f"pip uses the index {' and '.join(pip.list_remote())}, but uv uses {' and '.join(uv.list_remote())}",
            "lock the packages, or name a requirements file with the line `--index-url URL`",
        )
    return uv if shutil.which("uv") else pip


def _find_environment(directory: Path) -> Path | None:
    """The project's environment need not be active."""
    if os.environ.get("VIRTUAL_ENV"):
        return Path(os.environ["VIRTUAL_ENV"])
    directory = directory.resolve()
    candidates = (top / name for top in (directory, *directory.parents) for name in (".venv", "venv"))
    return next((path for path in candidates if os.path.isfile(path / "pyvenv.cfg")), None)


def read_uv_indexes(directory: Path) -> ConfiguredIndexes:
    """An index that is `explicit` is missing, because it serves only the packages that name it."""
    settings: Settings = {
        INDEX: _read_variables("UV_DEFAULT_INDEX", "UV_INDEX_URL"),
        EXTRA_INDEXES: _read_variables("UV_INDEX", "UV_EXTRA_INDEX_URL"),
        LINKS: list(filter(None, os.environ.get("UV_FIND_LINKS", "").split(","))),
    }
    published: set[str] = set()
    for path in _list_uv_files(directory):
        try:
            for option, location in _read_uv_file(path):
                if path.name == "pyproject.toml":
                    published.add(normalize_index(location))
                is_url = is_remote(location) or location.startswith("file:")
                settings.setdefault(option, []).append(location if is_url else str(path.parent / location))
        except (ValueError, KeyError, TypeError, AttributeError, OSError):  # the error could quote a login
            raise UserError(f"cannot read the indexes of uv in {path}", "correct that file") from None
    del settings[INDEX][1:]
    urls = (urlsplit(remove_logins(url)) for option in LOCATIONS for url in settings[option])
    settings[TRUSTED_HOSTS] = [url.netloc for url in urls if url.scheme == "http"]  # only pip insists on HTTPS
    return ConfiguredIndexes("uv", _select_effective(settings), published)


def _read_variables(*names: str) -> list[str]:
    """A value can be `name=URL`."""
    words = [word for name in names for word in os.environ.get(name, "").split()]
    return [word.partition("=")[2] if "=" in word.partition("/")[0] else word for word in words]


def _list_uv_files(directory: Path) -> list[Path]:
    """An earlier file overrides a later one."""
    if os.environ.get("UV_CONFIG_FILE"):
        return [Path(os.environ["UV_CONFIG_FILE"])]
    if os.environ.get("UV_NO_CONFIG", "").lower() in _TRUE:
        return []
    directory = directory.resolve()
    files = [top / name for top in (directory, *directory.parents) for name in ("uv.toml", "pyproject.toml")]
    user = os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config"
    system = (os.environ.get("XDG_CONFIG_DIRS") or "/etc/xdg").split(":")
    files += (Path(top, "uv/uv.toml") for top in (user, *system, "/etc"))
    return [file for file in files if os.access(file, os.R_OK)]


def _read_uv_file(path: Path) -> Iterator[tuple[str, str]]:
    """Yield each location with the name of pip's option for it."""
    text = path.read_text(encoding="utf-8")
    if path.name != "pyproject.toml":
        document: dict[str, Any] = tomllib.loads(text)
    else:
        document = tomllib.loads(text).get("tool", {}).get("uv", {}) if "uv" in text else {}
    for table in (document.get("pip", {}), document):
        for index in table.get("index", ()):
            if index.get("explicit"):
                continue
            if index.get("format") == "flat":
                yield LINKS, index["url"]
            else:
                yield INDEX if index.get("default") else EXTRA_INDEXES, index["url"]
        if INDEX in table:
            yield INDEX, table[INDEX]
        yield from ((option, location) for option in (EXTRA_INDEXES, LINKS) for location in table.get(option, ()))


def _select_effective(settings: Settings) -> Settings:
    """Leave out PyPI as the default, for which a machine has its own mirror, and the paths that pip would skip."""
    selected = {
        INDEX: [url for url in settings.get(INDEX, ()) if not is_pypi(url)],
        EXTRA_INDEXES: list(filter(_exists, settings.get(EXTRA_INDEXES, ()))),
        LINKS: list(filter(_exists, settings.get(LINKS, ()))),
    }
    if "".join(settings.get(NO_INDEX, ())).lower() in _TRUE:
        selected = {NO_INDEX: ["1"], LINKS: selected[LINKS]}
    elif all(is_pypi(location) for locations in selected.values() for location in locations):
        return {}
    selected[TRUSTED_HOSTS] = settings.get(TRUSTED_HOSTS, [])
    return {option: words for option, words in selected.items() if words}


def _exists(location: str) -> bool:
    return is_remote(location) or os.path.exists(_to_path(location))


def _to_path(location: str) -> Path:
    return Path(unquote(urlsplit(location).path) if location.startswith("file:") else os.path.expanduser(location))


def _relocate(location: str, tree: Path, directory: Path) -> str:
    if is_remote(location):
        return remove_logins(location)
    path = _to_path(location)
    if path.resolve().is_relative_to(tree.resolve()):
        return f"./{os.path.relpath(path.resolve(), directory.resolve())}"
    return path.absolute().as_uri()
