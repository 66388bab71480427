"""Finds the services that a Compose command builds or starts."""

import os
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final, cast

import yaml

from coterie.actions.runner.containers.docker_client import COMPOSE_VALUE_OPTIONS
from coterie.features.prediction.program_calls import RepositoryFiles

SERVICES_MAX: Final = 100
_DEFAULT_FILES: Final = ("compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml")
PROJECT_VARIABLE: Final = "COMPOSE_PROJECT_NAME"
_PROJECT_NAME: Final = re.compile(rf"^(?:name:|{PROJECT_VARIABLE}=)", re.MULTILINE)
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
    has_two_ignore_files: bool
    """Whether both the context and the Dockerfile have one."""
    is_named_after_workspace: bool
    """Whether neither the command nor a file names the project, whose directory is the workspace."""


def list_compose_services(arguments: Sequence[str], directory: str, files: RepositoryFiles) -> Iterator[ComposeService]:
    paths, project_dir, command, words = list[str](), "", "", iter(arguments)
    has_name = False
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
        has_name |= name.startswith(("-p", "--project-name"))
    if command not in ("build", "create", "run", "up"):
        return
    operands = set(words)
    base = project_dir or os.path.dirname(next(iter(paths), ""))
    texts = _read_files(paths, directory, base, files)
    services = _parse_services(texts)
    has_name |= any(map(_PROJECT_NAME.search, (*texts, files.read(directory, os.path.join(base, ".env")))))
    has_default_name = not has_name and os.path.normpath(os.path.join(directory, base)) == "."
    named = [name for name in services if name in operands]
    for name in (named or [name for name in services if "profiles" not in services[name]])[:SERVICES_MAX]:
        service, dockerfile, ignores_twice = services[name], "", False
        build = _as_mapping(None if "--no-build" in operands else service.get("build"))
        context = os.path.join(base, _get_text(build, "context"))
        if build:
            path = os.path.join(context, _get_text(build, "dockerfile") or "Dockerfile")
            dockerfile = _get_text(build, "dockerfile_inline") or files.read(directory, path)
            ignore_files = (f"{path}.dockerignore", os.path.join(context, ".dockerignore"))
            ignores_twice = all(files.read(directory, file) for file in ignore_files)
        may_skip = "image" in service and command != "build" and "--build" not in operands
        listed = list_texts(build.get("platforms")) if command == "build" else []  # other commands build for one
        platforms = listed or list_texts([service.get("platform")])
        settings = {} if command == "build" else service
        yield ComposeService(settings, build, platforms, dockerfile, may_skip, ignores_twice, has_default_name)


def _read_files(paths: Sequence[str], directory: str, base: str, files: RepositoryFiles) -> list[str]:
    for path in () if paths else (os.path.join(base, name) for name in _DEFAULT_FILES):
        if text := files.read(directory, path):
            return [text, files.read(directory, re.sub(r"\.ya?ml$", r".override\g<0>", path))]
    return [files.read(directory, path) for path in paths]


def _parse_services(texts: Sequence[str]) -> dict[str, _Mapping]:
    """Return the services of all files, each with its `build` as a mapping."""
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
