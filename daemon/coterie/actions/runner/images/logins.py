"""Decides which registry logins the engine's client can see while it pulls a job's images."""

import base64
import json
import os
from collections.abc import Generator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, cast

from coterie.actions.runner.images.image_names import HUB
from coterie.sandbox.untrusted_files import remove_tree
from coterie.system.locations import get_home_dir

LOGINS_HINT: Final = (
    "Images are pulled without this machine's registry logins. For a private image, give `credentials` in the "
    "workflow, pull the image on this machine, or set container_credentials: true to use the logins for trusted jobs"
)
_HUB_KEY: Final = "https://index.docker.io/v1/"
_CONFIG_FILE: Final = "config.json"
_KEPT_KEYS: Final = ("currentContext", "proxies", "cliPluginsExtraDirs", "aliases", "features")
"""The settings of Docker's client that select the engine and its builder, and contain no login."""
_NO_LOGIN: Final[Mapping[str, object]] = {"registry.invalid": {}}
"""Without any entry, Docker falls back to the desktop's credential store."""


def encode_login(registry: str, username: str, password: str) -> dict[str, object]:
    """Return the `auths` of a configuration file that has one login."""
    secret = base64.b64encode(f"{username}:{password}".encode()).decode()
    return {_HUB_KEY if registry == HUB else registry: {"auth": secret}}


@contextmanager
def use_login(file: Path, logins: Mapping[str, object]) -> Generator[dict[str, str]]:
    """Yield the variables with which Podman's client has `logins`."""
    file.touch(0o600)
    try:
        file.write_text(json.dumps({"auths": logins}), encoding="utf-8")
        yield {"REGISTRY_AUTH_FILE": str(file)}
    finally:
        file.unlink()


@contextmanager
def replace_logins(directory: Path, logins: Mapping[str, object]) -> Generator[dict[str, str]]:
    """Yield the variables with which a client has only `logins`, but the rest of the user's configuration.

    `directory` must not exist. Podman 4 searches the default locations even after an explicit file, so all of them
    have to be redirected.
    """
    home, docker, config = get_home_dir(), directory / "docker", directory / "config"
    user_config = Path(os.environ.get("XDG_CONFIG_HOME") or home / ".config")
    directory.mkdir(mode=0o700)
    try:
        _link_entries(get_user_docker_dir(), docker, _CONFIG_FILE)
        _link_entries(user_config, config, "containers")
        _link_entries(user_config / "containers", config / "containers", "auth.json")
        file = docker / _CONFIG_FILE
        file.touch(0o600)
        settings = {**read_client_settings(), "auths": logins or _NO_LOGIN}
        file.write_text(json.dumps(settings), encoding="utf-8")
        yield {
            "DOCKER_CONFIG": str(docker),
            "DOCKER_AUTH_CONFIG": "",
            "REGISTRY_AUTH_FILE": str(file),
            "XDG_CONFIG_HOME": str(config),
        }
    finally:
        remove_tree(directory)


def _link_entries(source: Path, dest: Path, excluded: str) -> None:
    """Create `dest` with a symbolic link to each entry of `source` except one."""
    dest.mkdir()
    names: list[str] = []
    with suppress(OSError):  # the client could not read the directory either
        names = os.listdir(source)
    for name in set(names) - {excluded}:
        (dest / name).symlink_to(source.absolute() / name)


def get_user_docker_dir() -> Path:
    return Path(os.environ.get("DOCKER_CONFIG") or get_home_dir() / ".docker")


def read_client_settings() -> dict[str, object]:
    """Return the settings of the user's Docker client, without its logins."""
    try:
        value: object = json.loads((get_user_docker_dir() / _CONFIG_FILE).read_bytes())
    except (OSError, ValueError):  # Docker ignores such a file too
        return {}
    settings = cast("dict[str, object]", value) if isinstance(value, dict) else {}
    return {key: settings[key] for key in _KEPT_KEYS if key in settings}
