"""The settings that are marked `LOCAL_RUNS`, with a cache.

Importing the validators takes longer than many jobs do. A local run therefore stores the validated values together with
a fingerprint of their sources, and validates again only if a source has changed. Invalid settings are never stored.
"""

import hashlib
import json
import os
import re
import sys
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final, cast

from coterie.features import list_settings_targets
from coterie.system.disk import write_file_durably
from coterie.system.locations import (
    CONFIG_VARIABLE,
    ENVIRONMENT_PREFIX,
    get_default_data_dir,
    get_default_socket,
    get_home_dir,
    get_user_data_dir,
    list_default_config_files,
)
from coterie.system.machine import count_cpus, get_memory_bytes
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from coterie.settings.declarations import CoreSettings

CACHE_FILE: Final = "local-settings.json"
"""The file is in the user's data directory, which the sandbox always hides from jobs."""
_FORGE_VARIABLES: Final = ("GH_HOST", "GITHUB_SERVER_URL", "GITHUB_API_URL", "GITHUB_GRAPHQL_URL")
"""The validation of the `github` setting reads these variables."""
_PARENT_DIRECTORY: Final = r"(?<![.\w])\.\.(?![.\w])"


def load_job_settings() -> "CoreSettings":
    """Return the marked values, from the cache if possible. Raise UserError if any setting is invalid.

    The result is not a model: it has only the marked attributes, and no methods.
    """
    path = get_user_data_dir() / CACHE_FILE
    fingerprint = _compute_fingerprint()
    if fingerprint is not None and (cached := _read_cache(path, fingerprint)) is not None:
        return cached

    from coterie.settings.settings import load_settings

    paths: list[Path] = []
    encoded = _encode(load_settings(), paths)
    if fingerprint is not None and fingerprint == _compute_fingerprint():  # the file may have been edited meanwhile
        _write_cache(path, fingerprint, encoded, paths)
    return cast("CoreSettings", _decode(encoded))


def _list_declaring_files() -> list[str]:
    """Return the files of this package, and the features' settings modules, without importing those."""
    files = sorted(entry.path for entry in os.scandir(Path(__file__).parent) if entry.is_file())
    for target in list_settings_targets():
        package, _, module = target.partition(":")[0].rpartition(".")
        files.append(os.path.join(import_module(package).__path__[0], f"{module}.py"))
    return files


def _compute_fingerprint() -> str | None:
    """Return a hash of everything that the settings depend on, or None if they must not be cached."""
    configured = os.environ.get(CONFIG_VARIABLE)
    file = Path(configured) if configured else next(filter(os.path.exists, list_default_config_files()), None)
    if file is not None and not os.path.isfile(file):  # a pipe can be read only once
        return None
    try:
        content = b"" if file is None else file.read_bytes()
        code = [(path, os.stat(path).st_ctime_ns) for path in _list_declaring_files()]
    except OSError:
        return None
    variables = sorted(
        (name, value)
        for name, value in os.environ.items()
        if name.upper().startswith(ENVIRONMENT_PREFIX) or name in _FORGE_VARIABLES
    )
    # Paths that contain `..` are resolved, so they depend on symbolic links. UTF-16 pads ASCII with NUL bytes.
    texts = (content.replace(b"\0", b"").decode("latin-1"), *(value for _, value in variables))
    if any(".." in text and re.search(_PARENT_DIRECTORY, text) for text in texts):
        return None
    directories = (get_home_dir(), get_default_data_dir(), get_default_socket())
    machine = (os.uname().nodename, os.geteuid(), count_cpus(), get_memory_bytes())
    return hashlib.sha256(ascii((content, variables, directories, machine, sys.version, code)).encode()).hexdigest()


def _read_cache(path: Path, fingerprint: str) -> "CoreSettings | None":
    """Return the cached settings, or None if they are missing, outdated or damaged."""
    try:
        with path.open("rb") as file:
            if os.fstat(file.fileno()).st_uid != os.geteuid():
                return None
            entry = json.load(file)
        if entry["fingerprint"] != fingerprint or entry["directory"] not in (None, os.getcwd()):
            return None
        return cast("CoreSettings", _decode({"model": entry["settings"]["model"]}))
    except (OSError, ValueError, LookupError, TypeError):
        return None


def _write_cache(path: Path, fingerprint: str, encoded: object, paths: list[Path]) -> None:
    """Store the settings if the directory exists and is writable. Without the cache, runs only start more slowly."""
    with suppress(OSError, UserError):
        # A path below the working directory may have been relative, so it is valid only in that directory.
        directory = os.getcwd()
        is_relative = any(configured.is_relative_to(directory) for configured in paths)
        entry = {"fingerprint": fingerprint, "directory": directory if is_relative else None, "settings": encoded}
        write_file_durably(path, json.dumps(entry).encode())


def _encode(value: object, paths: list[Path]) -> object:
    """Return JSON data in which each object names a type. Add the paths in the value to `paths`."""
    from coterie.settings.model import LOCAL_RUNS, SettingsModel, list_marked

    match value:
        case SettingsModel():
            names = list_marked(type(value), LOCAL_RUNS)
            return {"model": [[name, _encode(getattr(value, name), paths)] for name in names]}
        case dict():
            return {"map": [[key, _encode(item, paths)] for key, item in value.items()]}
        case tuple():
            return [_encode(item, paths) for item in value]
        case Path():
            paths.append(value)
            return {"path": str(value)}
    return value


def _decode(data: Any) -> Any:
    match data:
        case {"model": items}:
            return SimpleNamespace(**dict(_decode(items)))
        case {"map": items}:
            return dict(_decode(items))
        case {"path": text}:
            return Path(text)
        case list():
            return tuple(map(_decode, data))
    return data
