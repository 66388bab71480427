"""Compares what the steps of a job call with what the machine provides and what earlier steps install."""

import os
import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Final

from coterie.actions.runner.built_in.docker_build import DEFAULT_CONTEXT
from coterie.actions.runner.containers.engine import SlowEngine
from coterie.actions.runner.job_helpers.as_root import COMMANDS, find_missing_packages, strip_apt_options
from coterie.actions.runner.jobs.environment import build_image_path
from coterie.actions.runner.jobs.hosted_tools import DOWNLOAD_PAGES, PACKAGES
from coterie.app.local.obstacle import Obstacle
from coterie.features.prediction.compose_builds import PROJECT_VARIABLE, list_compose_services
from coterie.features.prediction.engine_limits import find_engine_limits, needs_buildkit
from coterie.features.prediction.invalid_images import inspect_command_images
from coterie.features.prediction.job_steps import ReachableStep
from coterie.features.prediction.machine import Machine
from coterie.features.prediction.program_calls import ProgramCall, RepositoryFiles, find_calls
from coterie.features.prediction.published_ports import find_unavailable_ports, list_published_ports
from coterie.sandbox.image_programs import find_image_program
from coterie.sandbox.isolation.remedies import format_ids_remedy
from coterie.system.packages import format_package_suggestion

_SETUP_ACTIONS: Final = {
    **dict.fromkeys(("python", "python3", "pip", "pip3"), ("python", "uv", "conda", "mamba", "venv")),
    **dict.fromkeys(("node", "npm", "npx"), ("node", "volta", "nvm")),
    **dict.fromkeys(("cargo", "rustc", "rustup"), ("rust", "toolchain", "rustup")),
    **dict.fromkeys(("java", "javac"), ("java", "graalvm", "jdk")),
    **dict.fromkeys(("ruby", "gem", "rake"), ("ruby",)),
    **dict.fromkeys(("php", "composer", "phpunit"), ("php",)),
    **dict.fromkeys(("ghc", "cabal", "stack"), ("haskell",)),
    **dict.fromkeys(("psql", "pg_isready"), ("postgresql", "postgres")),
    "bazel": ("bazelisk",),
    "conda": ("miniconda",),
    "google-chrome": ("chrome",),
    "gofmt": ("go",),
    "Rscript": ("r",),
}
"""Words in the names of the actions and packages that install a program, besides the name of the program itself."""
_ENVIRONMENT_MANAGERS: Final = frozenset(
    {"aqua", "asdf", "devbox", "flox", "hermit", "micromamba", "mise", "nix", "pixi"}
)
"""These install whatever a file of the project lists."""
_FILE_INSTALLERS: Final = ("chmod", "cp", "curl", "dpkg", "install", "ln", "mv", "tar", "unzip", "wget")
_INSTALLING_ACTION: Final = re.compile(r"install|setup|pkgs|packages|tool")
_ALWAYS_PRESENT: Final = ("bash", "sh", "time")
_FROM_MACHINE: Final = ("docker", "docker-compose", "podman")
"""A job in an image gets these too."""
_WINDOWS_SHELLS: Final = ("cmd", "powershell")
_DOCKER_ACTIONS: Final = {
    "docker/build-push-action": ("buildx", "build"),
    "docker/setup-buildx-action": ("buildx", "create"),
    "docker/bake-action": ("buildx", "bake"),
    **dict.fromkeys(("docker/login-action", "docker/setup-qemu-action", "addnab/docker-run-action"), ("run",)),
    **dict.fromkeys(("hoverkraft-tech/compose-action", "isbang/compose-action"), ("compose", "up")),
}
"""The Docker command that stands for what each action needs."""
_DOCKER_PLUGINS: Final = {"buildx": "buildx", "compose": "compose", "scout": "scout-cli", "sbom": "sbom-cli-plugin"}
"""The plugins of the Docker client, with the names of their repositories."""
_WITHOUT_ENGINE: Final = ("--help", "--version", "-v", "help", "manifest")
_CONTAINER_REFERENCE: Final = re.compile(r"\bjob\.(?:services\.[\w-]+|container)\.(?:id|network)\b")
_OTHER_ENGINE: Final = Obstacle(
    "service",
    "docker in steps cannot see the job's services, which run in the machine's Docker",
    "set `container_engine: podman`",
    is_conditional=True,
)
_NO_BUILDKIT: Final = Obstacle(
    "tool",
    "a build needs BuildKit, and docker buildx is not installed on this machine",
    "install it from https://github.com/docker/buildx",
    is_conditional=True,  # older clients use BuildKit without the plugin
)
_NO_BUILDKIT_IN_CONTAINER: Final = Obstacle(
    "tool",
    "the client in a job container asks for BuildKit, which the job's own engine lacks",
    "use `docker build` with DOCKER_BUILDKIT=0",
    is_conditional=True,  # the client may use another daemon
)
_SHARED_PROJECT: Final = Obstacle(
    "sandbox",
    "without a sandbox, all jobs share one Compose project, named workspace",
    f"set {PROJECT_VARIABLE}",
    is_conditional=True,
)
_SYSTEM_PATH: Final = re.compile(r"(?:^|=)/(?:etc|opt|usr|var)/")
_MACHINE_PROGRAMS: Final = ("hostnamectl", "losetup", "modprobe", "snap", "swapoff", "swapon", "udevadm")
_KERNEL_SETTING: Final = re.compile(r"(?:fs|kernel|vm)\.[\w.]+=")
_START_COMMANDS: Final = ("start", "restart", "--now")
_REFUSING_ROOT: Final = ("initdb", "pg_ctl", "pg_upgrade", "postgres", "elasticsearch", "opensearch", "makepkg")
_TEST_RUNNERS: Final = frozenset({"pytest", "tox", "nox"})
_REQUIREMENT_FILES: Final = ("pyproject.toml", "setup.py", "setup.cfg", "tox.ini", "requirements-dev.txt")
_SERVER_FIXTURE: Final = re.compile(r"pytest-(?:postgresql|pgsql|elasticsearch)|testing\.postgresql")
"""Test libraries that start one of the servers that refuse to run as root."""


class StepInspector:
    """Inspects the steps of one job, in order. The programs of a job container are not known."""

    def __init__(self, machine: Machine, root: Path, *, in_container: bool, image_label: str = "") -> None:
        self._image_label = image_label
        self._machine, self._files, self._in_container = machine, RepositoryFiles(root), in_container
        self._installed: set[str] = set()
        self._tested_dirs: set[str] = set()
        self._networks: dict[str, str] = {}
        self._may_have_any_program = False

    def inspect(self, step: ReachableStep) -> Iterator[Obstacle]:
        for call in (*_list_action_calls(step), *find_calls(step, self._files)):
            for obstacle in () if call.may_fail else self._inspect_call(call, step):
                yield replace(obstacle, is_conditional=obstacle.is_conditional or call.is_conditional)
            if call.program in _FILE_INSTALLERS or {"install", "add", "venv"} & set(call.arguments):
                self._note_installed(call.arguments)
            self._may_have_any_program |= call.program in _ENVIRONMENT_MANAGERS
        texts = (step.definition.run or "", *step.definition.env.values())
        if not step.may_fail and any(map(_CONTAINER_REFERENCE.search, texts)) and self._machine.has_two_engines:
            yield _OTHER_ENGINE
        self._may_have_any_program |= "GITHUB_PATH" in step.script
        if step.action is not None and step.action.key not in _DOCKER_ACTIONS:
            name = step.action.key.partition("/")[2]
            self._note_installed((step.action.key, *(step.inputs.values() if _INSTALLING_ACTION.search(name) else ())))
            self._may_have_any_program |= not _ENVIRONMENT_MANAGERS.isdisjoint(re.split(r"\W+", name))

    def _note_installed(self, texts: Iterable[str]) -> None:
        for text in texts:
            self._installed.update(re.split(r"[^a-z0-9+]+", text.lower()), re.split(r"[\s/,=@]+", text))

    def _inspect_call(self, call: ProgramCall, step: ReachableStep) -> Iterator[Obstacle]:
        if call.program in ("docker", "podman", "docker-compose"):
            yield from self._inspect_engine_client(call)
            yield from self._inspect_client_settings(call, step)
            if call.program == "docker":  # Podman also accepts transports, such as `dir:PATH`
                yield from inspect_command_images(call.arguments, step)
        elif not self._in_container:
            yield from self._inspect_program(call.program, is_shell=step.shell.split()[:1] == [call.program])
            yield from self._inspect_service(call)
            yield from self._inspect_privileges(call)
            yield from self._inspect_user(call)

    def _inspect_program(self, name: str, is_shell: bool = False) -> Iterator[Obstacle]:
        is_known = name in PACKAGES or name in DOWNLOAD_PAGES or name == "docker-compose"
        if name in _ALWAYS_PRESENT or not (is_known or (is_shell and re.fullmatch(r"[\w.+-]+", name))):
            return
        if self._installed & {name, PACKAGES.get(name), *_SETUP_ACTIONS.get(name, ())}:
            return
        if self._image_label and name not in _FROM_MACHINE:
            yield from self._inspect_image_program(name)
            return
        if self._machine.has_program(name):
            return
        if name in DOWNLOAD_PAGES:
            fix = f"install it from {DOWNLOAD_PAGES[name]}"
        elif name in _WINDOWS_SHELLS:
            fix = "use bash or pwsh, or add `if: runner.os == 'Windows'` to the step"
        elif is_known:
            fix = format_package_suggestion(PACKAGES.get(name, name))
        else:
            fix = "install it, or set it up in an earlier step"
        yield Obstacle("tool", f"{name} is not installed on this machine", fix, self._may_have_any_program)

    def _inspect_image_program(self, name: str) -> Iterator[Obstacle]:
        with self._machine.use_image(self._image_label) as image:
            if image is None:
                problem = f"the programs in the image of {self._image_label} were not checked"
                yield Obstacle("tool", problem, "this user has no unpacked copy; see: coterie image list", True)
            elif name not in COMMANDS and not find_image_program(image.root, name, build_image_path(image.env)):
                problem = f"{name} is not in the image of {self._image_label}"
                fix = "add it to the image, or install it in an earlier step"
                yield Obstacle("tool", problem, fix, self._may_have_any_program)

    def _inspect_engine_client(self, call: ProgramCall) -> Iterator[Obstacle]:
        machine, needs_engine = self._machine, _needs_engine(call)
        remedy = machine.job_engine_remedy if machine.is_sandboxed else ""
        if needs_engine and remedy:
            yield Obstacle("service", "steps have no container engine in this machine's sandbox", remedy)
            return  # the remedy may provide the client too
        if machine.shares_network:
            yield from find_unavailable_ports(list_published_ports(call, self._files), machine)
        has_own_engine = machine.is_sandboxed and not remedy
        if has_own_engine and needs_engine and not machine.podman_version:
            if isinstance(error := machine.probe_engine("podman"), SlowEngine):
                yield Obstacle("service", str(error), error.hint, is_conditional=True)
            else:  # The job's engine has its own storage and settings, so the cause may not affect it.
                yield Obstacle("service", "Podman fails on this machine", "see `podman info`", is_conditional=True)
        if has_own_engine and call.program != "podman":
            yield from find_engine_limits(call, machine, self._files, self._networks)
        if self._in_container:
            return
        if call.program == "docker-compose" or not has_own_engine:
            yield from self._inspect_program(call.program)
        uses_machine_docker = call.program != "podman" and not machine.is_sandboxed and machine.has_program("docker")
        if needs_engine and uses_machine_docker and machine.docker_error:
            yield Obstacle("service", machine.docker_error, "start Docker, and give Coterie's user access to it")
        may_lack_buildx = uses_machine_docker and "buildx" not in self._installed
        if may_lack_buildx and needs_buildkit(call, self._files) and not machine.has_docker_plugin("buildx"):
            yield _NO_BUILDKIT
        plugin = next(iter(call.arguments), "")
        if call.program != "docker" or plugin not in _DOCKER_PLUGINS or plugin in self._installed:
            return
        if not machine.has_docker_plugin(plugin):
            fix = f"install it from https://github.com/docker/{_DOCKER_PLUGINS[plugin]}"
            yield Obstacle("tool", f"docker {plugin} is not installed on this machine", fix)

    def _inspect_client_settings(self, call: ProgramCall, step: ReachableStep) -> Iterator[Obstacle]:
        machine, words = self._machine, call.engine_arguments
        if not machine.is_sandboxed:
            has_name = PROJECT_VARIABLE in call.variables or PROJECT_VARIABLE in step.env
            if words[:1] == ("compose",) and not (has_name or self._in_container):
                services = list_compose_services(words[1:], call.directory, self._files)
                if any(service.is_named_after_workspace for service in services):
                    yield _SHARED_PROJECT
        elif self._in_container and call.program == "docker" and not machine.job_engine_remedy:
            setting = call.variables.get("DOCKER_BUILDKIT", step.env.get("DOCKER_BUILDKIT"))
            if step.script and (words[:1] == ("buildx",) or (words[:1] == ("build",) and setting in ("1", "true"))):
                yield _NO_BUILDKIT_IN_CONTAINER

    def _inspect_service(self, call: ProgramCall) -> Iterator[Obstacle]:
        machine = self._machine
        for name in _list_started_services(call):
            package, stem = machine.find_service_package(name), re.split(r"\W", name)[0]
            # A package's name and its service's usually start with the same word.
            if package and self._installed.isdisjoint((package, stem, stem.removesuffix("d"))):
                fix = format_package_suggestion(package)
                yield Obstacle("service", f"the service {name} is not installed on this machine", fix)
            if machine.is_sandboxed and machine.root_remedy:
                yield Obstacle("sandbox", "steps cannot start services", machine.root_remedy)

    def _inspect_privileges(self, call: ProgramCall) -> Iterator[Obstacle]:
        machine = self._machine
        if call.program in ("apt", "apt-get"):
            yield from self._inspect_apt(call)
        if not call.user:
            return
        changes_kernel = call.program == "sysctl" and any(map(_KERNEL_SETTING.match, call.arguments))
        if machine.uses_own_sudo:
            if machine.root_remedy:
                yield Obstacle("sandbox", "sudo needs a password on this machine", machine.root_remedy)
        elif (changes_kernel or call.program in _MACHINE_PROGRAMS) and machine.is_sandboxed:
            fix = "make that change on the machine, and skip the step with `if: runner.environment == 'github-hosted'`"
            problem = f"sudo {call.program} cannot change the machine from the sandbox"
            yield Obstacle("sandbox", problem, fix, is_conditional=call.program == "swapoff")  # there may be no swap
        elif call.user != "root" and "$" not in call.user and not machine.can_switch_users:
            yield Obstacle("sandbox", f"sudo cannot switch to the user {call.user}", format_ids_remedy())
        elif any(map(_SYSTEM_PATH.search, call.arguments)) and machine.root_remedy:
            yield Obstacle("sandbox", "sudo cannot change system files", machine.root_remedy, is_conditional=True)

    def _inspect_user(self, call: ProgramCall) -> Iterator[Obstacle]:
        """Steps have Coterie's user, whereas GitHub's have an ordinary one."""
        if call.user or not self._machine.runs_as_root or {"--version", "-V", "--help"} & set(call.arguments):
            return
        name, fix = os.path.basename(call.program), "run Coterie as an ordinary user, or as the system service"
        runs_tests = _TEST_RUNNERS & {name, *call.arguments} and "install" not in call.arguments
        if name in _REFUSING_ROOT:
            yield Obstacle("sandbox", f"{name} refuses to run as root", fix)
        elif runs_tests and call.directory not in self._tested_dirs:
            self._tested_dirs.add(call.directory)
            requirements = "\n".join(self._files.read(call.directory, file) for file in _REQUIREMENT_FILES)
            if fixture := _SERVER_FIXTURE.search(requirements):
                problem = f"the server that {fixture[0]} starts refuses to run as root"
                yield Obstacle("sandbox", problem, fix, is_conditional=True)

    def _inspect_apt(self, call: ProgramCall) -> Iterator[Obstacle]:
        command, *packages = strip_apt_options(list(call.arguments)) or [""]
        if command == "install" and not self._machine.uses_own_sudo and (remedy := self._machine.root_remedy):
            missing = find_missing_packages([name for name in packages if "$" not in name], self._machine.packages)
            if missing:
                fix = f"{format_package_suggestion(*missing)}, or {remedy}"
                yield Obstacle("sandbox", f"steps cannot install {' '.join(missing)}", fix)


def _list_started_services(call: ProgramCall) -> list[str]:
    """Docker is left out, because a job's engine starts by itself."""
    is_init_script = call.program.startswith("/etc/init.d/")
    if not (is_init_script or call.program in ("systemctl", "service")) or set(_START_COMMANDS).isdisjoint(
        call.arguments
    ):
        return []
    names = (os.path.basename(call.program),) if is_init_script else call.arguments
    ignored = (*_START_COMMANDS, "enable", "docker")
    return [
        name for name in names if re.fullmatch(r"\w[\w.@-]*", name) and name.removesuffix(".service") not in ignored
    ]


def _needs_engine(call: ProgramCall) -> bool:
    """Return False for a command that the client handles alone, such as `docker compose -f FILE config`."""
    if call.engine_arguments[:1] == ("compose",):
        return "config" not in call.arguments[-3:] and call.arguments[-1:] not in (("version",), ("--version",))
    return call.arguments[:1] != () and call.arguments[0] not in _WITHOUT_ENGINE and call.arguments[1:2] != ("version",)


def _list_action_calls(step: ReachableStep) -> list[ProgramCall]:
    key = step.action.key if step.action else ""
    if key in _DOCKER_ACTIONS:
        options = _list_build_options(step.inputs) if key == "docker/build-push-action" else ()
        return [ProgramCall("docker", (*_DOCKER_ACTIONS[key], *options), step.is_conditional, step.may_fail)]
    if key == "actions/checkout" and step.inputs.get("lfs", "").lower() == "true":
        return [ProgramCall("git-lfs", (), step.is_conditional, step.may_fail)]
    return []


def _list_build_options(inputs: Mapping[str, str]) -> list[str]:
    """Return the arguments of `docker buildx build` that decide whether the job's own engine can run the action."""
    context, file = inputs.get("context") or "{{defaultContext}}", inputs.get("file", "")
    if default := DEFAULT_CONTEXT.match(context):
        context = context[default.end() :] or "."
        file = file and os.path.join(context, file)
    names = {"outputs": "output", "platforms": "platform", "call": "call"}
    lines = ((option, line.strip()) for name, option in names.items() for line in inputs.get(name, "").splitlines())
    # The unknown part of a value must not hide the known ones, as in `name=${{ env.IMAGE }},push-by-digest=true`.
    known = ((option, re.sub(r"\b(name|dest)=[^,]*", r"\1=any", line)) for option, line in lines)
    options = (f"--{option}={line}" for option, line in known if line and "$" not in line)
    return [*options, "--tag=any", f"--file={file}", "--", context]
