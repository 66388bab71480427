"""Finds the services that a Compose command builds or starts."""

import os
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final, cast

import yaml

from coterie.local.prediction.program_calls import RepositoryFiles
from coterie.runner.containers.docker_client import COMPOSE_VALUE_OPTIONS

SERVICES_MAX: Final = 100
_DEFAULT_FILES: Final = ("compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml")
_Mapping = dict[str, object]


@dataclass(frozen=True, slots=True)
class ComposeService:
    settings: _Mapping
    """Empty if the command only builds."""
    build: _Mapping
    """Empty if the command does not build the service."""
    platforms: Sequence[str]
    dockerfile: str
    may_skip_build: bool
    """Whether Compose may find or pull the image instead."""


def list_compose_services(arguments: Sequence[str], directory: str, files: RepositoryFiles) -> Iterator[ComposeService]:
    paths, project_dir, command, words = list[str](), "", "", iter(arguments)
    for word in words:
        name, equals, value = word.partition("=")
        if not word.startswith("-"):
            command = word
            break
        if name in COMPOSE_VALUE_OPTIONS and not equals:
            value = next(words, "")
        if name in ("-f", "--file"):
            paths.append(value)
        elif name == "--project-directory":
            project_dir = value
    if command not in ("build", "create", "run", "up"):
        return
    operands = set(words)
    base = project_dir or os.path.dirname(next(iter(paths), ""))
    services = _read_services(paths, directory, base, files)
    named = [name for name in services if name in operands]
    for name in (named or [name for name in services if "profiles" not in services[name]])[:SERVICES_MAX]:
        service, dockerfile = services[name], ""
        build = _as_mapping(None if "--no-build" in operands else service.get("build"))
        context = os.path.join(base, _get_text(build, "context"))
        if build:
            path = os.path.join(context, _get_text(build, "dockerfile") or "Dockerfile")
            dockerfile = _get_text(build, "dockerfile_inline") or files.read(directory, path)
        may_skip = "image" in service and command != "build" and "--build" not in operands
        listed = list_texts(build.get("platforms")) if command == "build" else []  # other commands build for one
        platforms = listed or list_texts([service.get("platform")])
        yield ComposeService({} if command == "build" else service, build, platforms, dockerfile, may_skip)


def _read_services(paths: Sequence[str], directory: str, base: str, files: RepositoryFiles) -> dict[str, _Mapping]:
    """Return the services of all files, each with its `build` as a mapping."""
    texts = [files.read(directory, path) for path in paths]
    for path in () if paths else (os.path.join(base, name) for name in _DEFAULT_FILES):
        if text := files.read(directory, path):
            texts = [text, files.read(directory, re.sub(r"\.ya?ml$", r".override\g<0>", path))]
            break
    services = dict[str, _Mapping]()
    for text in texts:
        try:
            document = yaml.load(text, yaml.BaseLoader)
        except (yaml.YAMLError, RecursionError):  # Compose reports an invalid file
            return {}
        for name, value in list(_as_mapping(_as_mapping(document).get("services")).items())[:SERVICES_MAX]:
            earlier, service = services.get(name, {}), _as_mapping(value)
            build = service.get("build")
            build = {"context": build} if isinstance(build, str) else _as_mapping(build)
            services[name] = {**earlier, **service, "build": {**_as_mapping(earlier.get("build")), **build}}
    return services


def _as_mapping(value: object) -> _Mapping:
    """Return a mapping with the entries that it merges, or an empty one for any other value."""
    mapping = cast("_Mapping", value) if isinstance(value, dict) else {}
    merged = mapping.get("<<")
    return {**cast("_Mapping", merged), **mapping} if isinstance(merged, dict) else mapping


def list_texts(value: object) -> list[str]:
    return [item for item in cast("list[object]", value) if isinstance(item, str)] if isinstance(value, list) else []


def _get_text(mapping: _Mapping, key: str) -> str:
    value = mapping.get(key)
    return value if isinstance(value, str) else ""
