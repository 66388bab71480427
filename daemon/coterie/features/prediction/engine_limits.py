"""Finds the Docker commands that the job's own engine cannot run."""

import os
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import pairwise
from typing import Final

from coterie.actions.runner.containers import podman_limits
from coterie.actions.runner.images.images import list_base_images
from coterie.actions.runner.job_helpers.buildx.dockerfile import list_flags
from coterie.actions.runner.job_helpers.buildx.instructions import parse_instructions
from coterie.actions.runner.job_helpers.buildx.options import parse_options
from coterie.app.local.obstacle import Obstacle
from coterie.features.prediction.compose_builds import ComposeService, list_compose_services, list_texts
from coterie.features.prediction.dockerfile_limits import find_dockerfile_limits
from coterie.features.prediction.invalid_images import inspect_image
from coterie.features.prediction.machine import Machine
from coterie.features.prediction.program_calls import ProgramCall, RepositoryFiles
from coterie.sandbox.isolation.failure_hints import MORE_IDS_REMEDY
from coterie.sandbox.network.network_config import TUN_DEVICE
from coterie.sandbox.processes.permissions import DEVICES
from coterie.system.packages import format_package_command
from coterie_protocols.errors import UserError

BUILD_CHARS_MAX: Final = 8192
"""A build with longer arguments is not inspected, because parsing them takes quadratic time."""
_USE_DOCKER: Final = "use a machine with Docker and `isolation: host`"
_BUILD_FIRST: Final = "build the image with `docker build` first, under the name in the service's `image`"
_COMMANDS: Final = (("pause",), ("top",), ("update",), ("compose", "pause"), ("compose", "top"), ("swarm", "init"))
"""The other commands of Swarm are left out, because workflows use them to deploy to another daemon."""
_RESERVED_NETWORKS: Final = ("container", "ns", "podman", "private", "slirp4netns")
_UNMATCHED_FILTER: Final = re.compile(r"(?:--filter=)?(?:name=\^/(?!\?).*|ancestor=[^/]*)")
_INSTALL_EMULATORS: Final = format_package_command("qemu-user-static")
_PLATFORM: Final = re.compile(r" --platform[ =](\S+)")
_NEWER_FLAGS: Final = (
    ("RUN --network", rb"RUN --network=", podman_limits.NO_RUN_NETWORK),
    ("--checksum", rb"ADD --checksum=", podman_limits.NO_CHECKSUM),
    ("--start-interval", rb"HEALTHCHECK --start-interval=", podman_limits.NO_START_INTERVAL),
    ("--exclude", rb"(?:COPY|ADD) --exclude=", podman_limits.NO_EXCLUDE),
    ("--parents", rb"COPY --parents\b", podman_limits.NO_PARENTS),
    ("a secret mount with `env`", rb"RUN --mount.*[=,]env=", podman_limits.NO_SECRET_ENV),
)
_BUILDKIT_KEYS: Final = ("secrets", "ssh", "additional_contexts", "dockerfile_inline", "privileged")
_BUILDKIT_FLAG: Final = re.compile(rb"RUN --|(?:COPY|ADD) --(?!from=|chown=)")
_NO_INIT: Final = Obstacle("tool", "containers cannot have an init process", format_package_command("catatonit"))
_IMAGE_USER: Final = re.compile(rb"\d{4,10}\b")
_USER: Final = re.compile(r" (?:-u ?|--user[ =])(?:\$\{?(\w+)|([\d:]+))")
_DEVICE: Final = re.compile(r" --device[ =]/dev/([\w/.-]+)(?![^\s:])")
_GPU_DEVICES: Final = ("nvidia", "dri", "kfd")
_NAME: Final = re.compile(r" --name[ =](\S+)")
_NETWORK: Final = re.compile(r" --net(?:work)?[ =](\S+)")
_HIGH_ID: Final = re.compile(r"\b\d{4,10}\b")
_OWN_USER: Final = re.compile(r"(?:^| )(?:-u ?|--user[ =])\$(?:\(\)|\{?UID\b)")
"""The words of a command have `$()` in place of `$(id -u)`."""
_BIND_MOUNT: Final = re.compile(r"(?:^| )(?:(?:-v ?|--volume[ =])[$./~]\S*(?<!:ro)(?!\S)|--mount[ =]\S*type=bind)")


def find_engine_limits(
    call: ProgramCall, machine: Machine, files: RepositoryFiles, networks: dict[str, str]
) -> Iterator[Obstacle]:
    """Yield the obstacles of a call of `docker` or `docker-compose`.

    `networks` has the network of each container that the job has started so far, by name, and is updated.
    """
    words = call.engine_arguments
    if words[:2] in (("buildx", "bake"), ("buildx", "imagetools")):
        yield _report_missing(words[:2], "use `docker buildx build`, or a machine with Docker and `isolation: host`")
    if words[:1] in (("buildx",), ("builder",), ("container",), ("image",)):
        words = words[1:]
    yield from (_report_missing(command) for command in _COMMANDS if words[: len(command)] == command)
    if words[:1] == ("build",):
        yield from _inspect_build(words[1:], call.directory, machine, files)
    elif words[:1] == ("compose",):
        for service in list_compose_services(words[1:], call.directory, files):
            yield from _inspect_service(service, machine)
    elif words[:2] == ("network", "create"):
        for name in filter(words.__contains__, _RESERVED_NETWORKS):
            yield Obstacle("tool", f"Podman reserves the network name {name}", "give the network another name")
    elif words[:1] in (("ps",), ("ls",)):
        has_filter = any(map(_UNMATCHED_FILTER.fullmatch, words))
        if has_filter and podman_limits.UNMATCHED_FILTERS.affects(machine.podman_version):
            problem = "a filter of docker ps matches nothing with this Podman"
            yield Obstacle("tool", problem, "filter by a label, or by name=^NAME$", is_conditional=True)
    elif words[:1] == ("inspect",):
        yield from _inspect_format(" ".join(words), machine)
    elif words[:1] in (("run",), ("create",)):
        yield from find_container_limits(words, call.variables, machine)
        yield from _inspect_network(" ".join(words)[:BUILD_CHARS_MAX], networks)


def needs_buildkit(call: ProgramCall, files: RepositoryFiles) -> bool:
    """Return whether a call builds with a flag or a Compose setting that Docker's legacy builder lacks."""
    words = call.engine_arguments
    if words[:1] == ("compose",):
        services = list_compose_services(words[1:], call.directory, files)
        return any(_list_buildkit_keys(service) or _has_buildkit_flag(service.dockerfile) for service in services)
    try:
        return words[:1] == ("build",) and _has_buildkit_flag(_read_build(words[1:], call.directory, files)[0])
    except UserError:  # Docker may accept options that the job's own engine refuses
        return False


def _has_buildkit_flag(dockerfile: str) -> bool:
    return any(map(_BUILDKIT_FLAG.match, list_flags(dockerfile.encode(errors="replace"))))


def _list_buildkit_keys(service: ComposeService) -> list[str]:
    return [key for key in _BUILDKIT_KEYS if service.build.get(key) and service.build[key] != "false"]


def _inspect_format(command: str, machine: Machine) -> Iterator[Obstacle]:
    if ".IPAddress" in command:
        problem = "only containers can reach a container at its IP address"
        yield Obstacle("sandbox", problem, "for steps, publish its port and use localhost", is_conditional=True)
    if ".RepoDigests" in command and podman_limits.MISSING_REPO_DIGEST.affects(machine.podman_version):
        problem = "RepoDigests lacks the registry's digest after a push with this Podman"
        yield Obstacle("tool", problem, "use the digest that the push prints", is_conditional=True)


def _inspect_network(command: str, networks: dict[str, str]) -> Iterator[Obstacle]:
    network = match[1] if (match := _NETWORK.search(command)) else ""
    if network.startswith("container:") and networks.get(network.removeprefix("container:")) == "host":
        problem = "a container cannot join the network of one that has --network host"
        yield Obstacle("tool", problem, "give both --network host")
    if name := _NAME.search(command):
        networks[name[1]] = network


def find_container_limits(words: Sequence[str], variables: Mapping[str, str], machine: Machine) -> Iterator[Obstacle]:
    """Yield the obstacles of `run` or `create`, which is the first word. `variables` are those of its script."""
    text = " ".join(words)[:BUILD_CHARS_MAX]
    if not machine.runs_as_root and _OWN_USER.search(text) and _BIND_MOUNT.search(text):
        problem = "a container with --user $(id -u) cannot write to the subdirectories of a bind mount"
        fix = "remove --user on this machine, where a container's root is the user of the steps"
        yield Obstacle("sandbox", problem, fix, is_conditional=True)
    users = {literal or variables.get(name, "")[:BUILD_CHARS_MAX] for name, literal in _USER.findall(text)}
    yield from _inspect_users(_HIGH_ID.findall(" ".join(users)), machine)
    for name in _DEVICE.findall(text):
        if not os.path.exists(path := f"/dev/{name}"):
            yield Obstacle("sandbox", f"this machine has no {path}", "run the job on a machine that has the device")
        elif name not in DEVICES and path != TUN_DEVICE and not name.startswith(_GPU_DEVICES):
            yield Obstacle("sandbox", f"the sandbox hides {path} from containers", _USE_DOCKER)
    if "--init" in words and not machine.has_container_init:
        yield _NO_INIT
    if "--pid=host" in words or ("--pid", "host") in pairwise(words):
        yield _report_missing((words[0], "--pid host"))
    if any(word.partition("=")[0] == "--link" for word in words):
        yield _report_missing((words[0], "--link"), "connect the containers with `docker network create`")
    yield from _inspect_platforms(_PLATFORM.findall(text), machine, is_conditional=words[0] != "run")


def _inspect_platforms(platforms: Sequence[str], machine: Machine, *, is_conditional: bool) -> Iterator[Obstacle]:
    if missing := _list_missing_emulators(platforms, machine):
        yield Obstacle("tool", f"this machine has no emulator to run {missing}", _INSTALL_EMULATORS, is_conditional)


def _list_missing_emulators(platforms: Sequence[str], machine: Machine) -> str:
    requested = {match[1] for platform in platforms if (match := re.fullmatch(r"linux/(\w+)(?:/\w+)?", platform))}
    return ", ".join(sorted(requested - {platform.split("/")[1] for platform in machine.platforms}))


def _report_missing(command: Sequence[str], fix: str = _USE_DOCKER) -> Obstacle:
    return Obstacle("tool", f"docker {' '.join(command)} is not available in the job's own engine", fix)


def _inspect_service(service: ComposeService, machine: Machine) -> Iterator[Obstacle]:
    for obstacle in _inspect_dockerfile(service.dockerfile, service.platforms, machine):
        yield replace(obstacle, is_conditional=obstacle.is_conditional or service.may_skip_build)
    for key in _list_buildkit_keys(service):
        yield Obstacle(
            "tool", f"Compose cannot build with `{key}` in the job's own engine", _BUILD_FIRST, service.may_skip_build
        )
    if service.has_two_ignore_files:
        problem = "Compose applies .dockerignore although the Dockerfile has its own ignore file"
        yield Obstacle("tool", problem, _BUILD_FIRST, is_conditional=True)
    if service.build and len(service.platforms) > 1:
        problem = "Compose cannot build for several platforms in the job's own engine"
        yield Obstacle("tool", problem, _BUILD_FIRST, service.may_skip_build)
    if isinstance(image := service.settings.get("image"), str):
        yield from inspect_image(image)
    if service.settings:
        yield from _inspect_platforms(service.platforms, machine, is_conditional=True)
    if service.settings.get("init") == "true" and not machine.has_container_init:
        yield _NO_INIT
    if any(len(set(link.split(":"))) > 1 for link in list_texts(service.settings.get("links"))):
        fix = "move the alias to `aliases` in the `networks` of the other service"
        yield Obstacle("tool", "Compose's `links` cannot have an alias in the job's own engine", fix)


def _inspect_dockerfile(dockerfile: str, platforms: Sequence[str], machine: Machine) -> Iterator[Obstacle]:
    content = dockerfile.encode(errors="replace")
    yield from find_dockerfile_limits(content, machine.podman_version)
    for image in list_base_images(dockerfile):
        yield from inspect_image(image, is_conditional=True)  # the stage may be unused
    instructions, flags = parse_instructions(content), list_flags(content)
    for name, pattern, limit in _NEWER_FLAGS:
        if any(re.match(pattern, flag) for flag in flags) and limit.affects(machine.podman_version):
            fix = f"avoid {name}, or install {limit.requirement}"
            yield Obstacle("tool", f"a Dockerfile has {name}, which this Podman lacks", fix)
    if any(item.name == b"RUN" for item in instructions) and (missing := _list_missing_emulators(platforms, machine)):
        # A Dockerfile that cross-compiles runs its commands on the machine's own platform.
        problem = f"this machine has no emulator to build for {missing}"
        may_cross_compile = any(b"BUILDPLATFORM" in item.text for item in instructions if item.name)
        yield Obstacle("tool", problem, _INSTALL_EMULATORS, is_conditional=may_cross_compile)
    users = (_IMAGE_USER.match(item.arguments) for item in instructions if item.name == b"USER")
    yield from _inspect_users([user[0].decode() for user in users if user], machine)


def _inspect_users(ids: Sequence[str], machine: Machine) -> Iterator[Obstacle]:
    if ids and (highest := max(map(int, ids))) > machine.subordinate_id_count:
        problem = f"containers cannot have the user ID {highest} or a higher one"
        yield Obstacle("sandbox", problem, MORE_IDS_REMEDY, is_conditional=True)


def _inspect_build(
    arguments: Sequence[str], directory: str, machine: Machine, files: RepositoryFiles
) -> Iterator[Obstacle]:
    try:
        dockerfile, platforms = _read_build(arguments, directory, files)
    except UserError as error:
        if not any("$" in argument for argument in arguments):  # a variable can stand for any number of arguments
            yield Obstacle("tool", f"the job's own engine refuses a build ({error.message})", _USE_DOCKER)
        return
    yield from _inspect_dockerfile(dockerfile, platforms, machine)


def _read_build(arguments: Sequence[str], directory: str, files: RepositoryFiles) -> tuple[str, Sequence[str]]:
    """Return the Dockerfile and the platforms. Raise UserError if the job's own engine refuses the arguments."""
    if not {"-h", "--help"}.isdisjoint(arguments) or sum(map(len, arguments)) > BUILD_CHARS_MAX:
        return "", ()
    options = parse_options(arguments, lambda _: None)
    return files.read(directory, options.file or os.path.join(options.context, "Dockerfile")), options.platforms
