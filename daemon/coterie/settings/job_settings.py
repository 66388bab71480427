"""The settings that apply to jobs, with a cache for local runs.

Importing the validators takes longer than many jobs do. A local run therefore stores the validated values together with
a fingerprint of their sources, and validates again only if a source has changed. Invalid settings are never stored.
"""

import hashlib
import json
import os
import re
import sys
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, Literal, NamedTuple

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

CACHE_FILE: Final = "local-settings.json"
"""The file is in the user's data directory, which the sandbox always hides from jobs."""
_FORGE_VARIABLES: Final = ("GH_HOST", "GITHUB_SERVER_URL", "GITHUB_API_URL", "GITHUB_GRAPHQL_URL")
"""The validation of the `github` setting reads these variables."""
_PARENT_DIRECTORY: Final = r"(?<![.\w])\.\.(?![.\w])"
_PATH_FIELDS: Final = ("data_dir", "socket", "job_tool_cache", "action_mirrors", "action_cache")


class GitHubJobSettings(NamedTuple):
    """The part of the `github` setting that applies to jobs."""

    runner_dir: Path | None


class JobSettings(NamedTuple):
    """The fields of `Settings` that apply to jobs, with the same names and types."""

    name: str
    data_dir: Path
    socket: Path
    slots: int
    grace_s: float
    isolation: Literal["auto", "walled", "bwrap", "landlock", "host"]
    isolation_shows: tuple[Path, ...]
    job_network: bool | Literal["own", "shared"]
    job_env: tuple[str, ...]
    job_mirror_credentials: bool
    job_tool_cache: Path | None
    job_cpus: float
    job_memory: int
    job_disk: int | None
    job_processes: int
    job_files: int
    container_engine: Literal["auto", "podman", "docker", "none"]
    container_credentials: bool
    action_overrides: Mapping[str, Path]
    action_mirrors: Path | None
    action_mirrors_public: bool
    action_url: str
    action_credentials: bool
    action_cache: Path | None
    action_lock_ignore_unknown: bool
    skip_actions: tuple[str, ...]
    skip_other_platforms: bool | None
    github: GitHubJobSettings


def load_job_settings() -> JobSettings:
    """Return the values that `load_settings` would, from the cache if possible. Raise UserError if they are invalid."""
    path = get_user_data_dir() / CACHE_FILE
    fingerprint = _compute_fingerprint()
    if fingerprint is not None and (cached := _read_cache(path, fingerprint)) is not None:
        return cached

    from coterie.settings.settings import load_settings

    settings = load_settings()
    values = {name: getattr(settings, name) for name in JobSettings._fields}
    job_settings = JobSettings(**{**values, "github": GitHubJobSettings(settings.github.runner_dir)})
    if fingerprint is not None and fingerprint == _compute_fingerprint():  # the file may have been edited meanwhile
        _write_cache(path, fingerprint, job_settings)
    return job_settings


def _compute_fingerprint() -> str | None:
    """Return a hash of everything that the settings depend on, or None if they must not be cached."""
    configured = os.environ.get(CONFIG_VARIABLE)
    file = Path(configured) if configured else next(filter(os.path.exists, list_default_config_files()), None)
    if file is not None and not os.path.isfile(file):  # a pipe can be read only once
        return None
    try:
        content = b"" if file is None else file.read_bytes()
        code = sorted(
            (entry.path, entry.stat().st_ctime_ns) for entry in os.scandir(Path(__file__).parent) if entry.is_file()
        )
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


def _read_cache(path: Path, fingerprint: str) -> JobSettings | None:
    """Return the cached settings, or None if they are missing, outdated or damaged."""
    try:
        with path.open("rb") as file:
            if os.fstat(file.fileno()).st_uid != os.geteuid():
                return None
            entry = json.load(file)
        if entry["fingerprint"] != fingerprint or entry["directory"] not in (None, os.getcwd()):
            return None
        return _decode_settings(entry["settings"])
    except (OSError, ValueError, LookupError, TypeError):
        return None


def _decode_settings(values: dict[str, Any]) -> JobSettings:
    (runner_dir,) = values["github"]
    converted: dict[str, Any] = {
        **{name: values[name] and Path(values[name]) for name in _PATH_FIELDS},
        "isolation_shows": tuple(map(Path, values["isolation_shows"])),
        "job_env": tuple(values["job_env"]),
        "action_overrides": {name: Path(path) for name, path in dict[str, str](values["action_overrides"]).items()},
        "skip_actions": tuple(values["skip_actions"]),
        "github": GitHubJobSettings(runner_dir and Path(runner_dir)),
    }
    return JobSettings(**(values | converted))


def _write_cache(path: Path, fingerprint: str, settings: JobSettings) -> None:
    """Store the settings if the directory exists and is writable. Without the cache, runs only start more slowly."""
    with suppress(OSError, UserError):
        # A path below the working directory may have been relative, so it is valid only in that directory.
        directory = Path.cwd()
        is_relative = any(configured.is_relative_to(directory) for configured in _list_paths(settings))
        entry = {"fingerprint": fingerprint, "directory": directory if is_relative else None}
        write_file_durably(path, json.dumps({**entry, "settings": settings._asdict()}, default=os.fspath).encode())


def _list_paths(settings: JobSettings) -> list[Path]:
    values = (*settings, *settings.github, *settings.isolation_shows, *settings.action_overrides.values())
    return [value for value in values if isinstance(value, Path)]
