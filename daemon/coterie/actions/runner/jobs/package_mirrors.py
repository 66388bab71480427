"""Passes the machine's package mirrors on to jobs, which have their own HOME and a filtered environment.

Only the settings that select a mirror are passed. Credentials are removed unless the machine's owner opts in.
"""

import json
import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, cast

NPM_FILE: Final = ".npmrc"
_VARIABLES: Final = re.compile(
    r"""
    PIP_(?:INDEX_URL|EXTRA_INDEX_URL|TRUSTED_HOST) | PIPENV_PYPI_MIRROR
    | UV_(?:INDEX|DEFAULT_INDEX|INDEX_URL|EXTRA_INDEX_URL|INSECURE_HOST|NATIVE_TLS|(?:PYTHON|PYPY)_INSTALL_MIRROR)
    | (?i:npm_config_(?:registry|disturl)) | YARN_(?:REGISTRY|NPM_REGISTRY_SERVER)
    | COREPACK_(?:NPM_REGISTRY|INTEGRITY_KEYS)
    | (?:NVM_)?NODEJS_ORG_MIRROR | GO(?:PROXY|NOPROXY|SUMDB|NOSUMDB|PRIVATE|_DOWNLOAD_BASE_URL) | ADOPTIUM_API_URL
    | RUSTUP_(?:DIST_SERVER|UPDATE_ROOT) | CARGO_REGISTRIES_\w+_INDEX | BUNDLE_MIRROR__\w+ | MVNW_REPOURL
    | CONDA_CHANNEL_ALIAS
    """,
    re.VERBOSE,
)
_USER_INFO: Final = re.compile(r"((?<=://)[^/\s]+|(?<![^=,|])[^/\s=,|:]+:[^/\s]+)@")
"""The login in a URL, or in an entry of GOPROXY, which needs no scheme."""
_LOCAL_URL: Final = re.compile(
    r"file://|://(?:[^/\s]+@)?(?:localhost|127(?:\.\d+){3}|\[::1\])(?![\w.-])", re.IGNORECASE
)
_NPM_CREDENTIAL: Final = re.compile(r"^//\S+:_(?:authToken|auth|password)\s*=\s*\"?([^\s\"]+).*\n", re.MULTILINE)
_NPM_USERNAME: Final = re.compile(r"^//\S+:username\s*=.*\n", re.MULTILINE)
_PIP_KEYS: Final = ("index-url", "extra-index-url", "trusted-host")
_UV_KEYS: Final = ("index", "index-url", "extra-index-url", "python-install-mirror", "pypy-install-mirror")


@dataclass(frozen=True, slots=True)
class PackageMirrors:
    """Environment `variables`, `files` by their path under HOME, and the `credentials` in both, for masking."""

    variables: Mapping[str, str] = field(default_factory=dict[str, str], repr=False)
    files: Mapping[str, str] = field(default_factory=dict[str, str], repr=False)
    credentials: tuple[str, ...] = field(default=(), repr=False)

    def select_for_containers(self) -> "PackageMirrors":
        """Return the settings that work in a container, which has neither the machine's loopback nor its files."""
        variables, files = (
            {name: text for name, text in settings.items() if not _LOCAL_URL.search(text)}
            for settings in (self.variables, self.files)
        )
        return PackageMirrors(variables, files, self.credentials)

    def without_credentials(self) -> "PackageMirrors":
        return PackageMirrors(
            {name: _remove_credentials(value) for name, value in self.variables.items()},
            {name: _remove_credentials(text) for name, text in self.files.items()},
        )


def read_package_mirrors(environ: Mapping[str, str], home: Path, keep_credentials: bool = False) -> PackageMirrors:
    """Collect the mirror settings from the user's environment and configuration files."""
    variables = {name: value for name, value in environ.items() if _VARIABLES.fullmatch(name)}
    files = dict(_read_files(environ, home))
    if keep_credentials:
        return PackageMirrors(
            variables, files, tuple(_find_credentials("\n".join((*variables.values(), *files.values()))))
        )
    return PackageMirrors(variables, files).without_credentials()


def extract_npm_registries(text: str) -> str:
    """Return only the registries of an npmrc file, without credentials."""
    return _remove_credentials(_filter_npm(text))


def _find_credentials(text: str) -> Iterator[str]:
    for user_info in _USER_INFO.findall(text):
        user, _, password = user_info.partition(":")
        yield password or user
    yield from _NPM_CREDENTIAL.findall(text)


def _remove_credentials(text: str) -> str:
    return _USER_INFO.sub("", _NPM_USERNAME.sub("", _NPM_CREDENTIAL.sub("", text)))


def _read_files(environ: Mapping[str, str], home: Path) -> Iterator[tuple[str, str]]:
    config = Path(environ.get("XDG_CONFIG_HOME") or home / ".config")
    cargo = Path(environ.get("CARGO_HOME") or home / ".cargo")
    sources: tuple[tuple[str, Path | str, Callable[[str], str]], ...] = (
        (".pip/pip.conf", home / ".pip/pip.conf", _filter_pip),
        (".config/pip/pip.conf", environ.get("PIP_CONFIG_FILE") or config / "pip/pip.conf", _filter_pip),
        (".config/uv/uv.toml", config / "uv/uv.toml", lambda text: _filter_toml(text, _UV_KEYS)),
        (".config/go/env", config / "go/env", _filter_go),
        (".cargo/config.toml", cargo / "config.toml", lambda text: _filter_toml(text, ("source",))),
        (NPM_FILE, environ.get("NPM_CONFIG_USERCONFIG") or home / NPM_FILE, _filter_npm),
    )
    for name, path, filter_settings in sources:
        # The package manager could not use a missing or malformed file either.
        with suppress(OSError, ValueError):
            if text := filter_settings(Path(path).read_text(encoding="utf-8-sig")):
                yield name, text


def _filter_pip(text: str) -> str:
    import configparser  # lazy: most machines have no such file

    parser = configparser.RawConfigParser(strict=False)
    try:
        parser.read_string(text)
    except configparser.Error as error:
        raise ValueError from error
    settings = {
        key.replace("_", "-"): " ".join(value.split())
        for section in ("global", "install")
        if parser.has_section(section)
        for key, value in parser.items(section)
    }
    lines = "".join(f"{key} = {settings[key]}\n" for key in _PIP_KEYS if key in settings)
    return lines and f"[global]\n{lines}"


def _filter_go(text: str) -> str:
    return "".join(f"{line}\n" for line in text.splitlines() if _VARIABLES.fullmatch(line.partition("=")[0]))


def _filter_npm(text: str) -> str:
    """Keep the registries and their logins. A login for npmjs.org is for publishing, so it is never kept."""
    lines = [line.strip() for line in text.splitlines()]
    registries = [line for line in lines if re.match(r"(?:@\S+:)?registry\s*=", line)]
    hosts = {host for line in registries for host in re.findall(r"//([^/\s\"]+)", line)} - {"registry.npmjs.org"}
    logins = [
        line
        for line in lines
        if (_NPM_CREDENTIAL.match(f"{line}\n") or _NPM_USERNAME.match(f"{line}\n")) and line.split("/")[2] in hosts
    ]
    return "".join(f"{line}\n" for line in (*registries, *logins))


def _filter_toml(text: str, keys: tuple[str, ...]) -> str:
    import tomllib  # lazy: most machines have no such file

    return "".join(f"{key} = {_format_toml(value)}\n" for key, value in tomllib.loads(text).items() if key in keys)


def _format_toml(value: Any) -> str:
    if isinstance(value, dict):
        items = cast(dict[str, Any], value).items()
        return "{" + ", ".join(f"{json.dumps(key)} = {_format_toml(item)}" for key, item in items) + "}"
    if isinstance(value, list):
        return "[" + ", ".join(map(_format_toml, value)) + "]"
    return json.dumps(value, default=str)
