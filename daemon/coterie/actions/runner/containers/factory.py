"""Creates the containers of one job.

Source: actions/runner, DockerCommandManager.cs.
"""

import shlex
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from coterie.actions.runner.containers.engine import EngineClient, EngineFailed
from coterie.actions.runner.containers.engines import OWNER_LABEL, ContainerInfo, inspect
from coterie.actions.runner.containers.rules import ContainerRules, format_port_option
from coterie.actions.runner.containers.spec import ContainerSpec
from coterie.actions.runner.containers.usage import ContainerUsage
from coterie.actions.runner.images.images import StoredImages
from coterie.actions.runner.images.pulls import ImagePuller, find_image
from coterie.actions.runner.jobs.job_trace import UNKNOWN_IMAGES, JobTrace
from coterie.actions.runner.steps.step_use import JobStepFailed

CI_VARIABLES: Final[Mapping[str, str]] = {"CI": "true", "GITHUB_ACTIONS": "true"}
_LINE_BYTES_MAX: Final = 60_000
"""The maximum line length that Docker accepts in an env file."""
_ENGINE_VARIABLE_PREFIXES: Final = (
    *("BUILDAH", "CONTAINER", "DBUS_", "DOCKER", "GO", "HOME", "LD_", "NETAVARK", "NOTIFY_", "PATH", "PODMAN"),
    *("REGISTRY_", "SSL_", "STORAGE_", "TMPDIR", "XDG_", "_"),
)
"""Prefixes of variables that would let a workflow control the engine's client, which runs on the host."""


@dataclass(frozen=True, slots=True)
class ContainerFactory:
    """Creates containers subject to `rules`. `images` records the images that were used.

    `stored` is set if the engine is the job's own. Ports are published on loopback unless the engine
    `has_private_network`, where containers need them at the job's other addresses.
    """

    puller: ImagePuller
    rules: ContainerRules
    write: Callable[[str], None]
    stored: StoredImages | None = None
    trace: JobTrace = field(default_factory=JobTrace)
    has_private_network: bool = False
    images: list[str] = field(default_factory=list[str])
    usage: ContainerUsage = field(default_factory=ContainerUsage)

    @property
    def client(self) -> EngineClient:
        return self.puller.client

    async def start(
        self, spec: ContainerSpec, options: Sequence[str], env: Mapping[str, str], arguments: Sequence[str] = ()
    ) -> ContainerInfo:
        """Start a container and return its details. Raise JobStepFailed on failure.

        `options` and `env` come from the runner, not from the workflow.
        """
        rules, client = self.rules, self.client
        workflow_options = rules.parse_options(spec.options)
        self.trace.record_env(spec.env)
        self.trace.record_commands((*spec.env.values(), spec.options))
        image = await self.ensure_image(spec)
        ports = spec.ports if self.has_private_network else map(format_port_option, spec.ports)
        env_options, client_env = build_env_options({**CI_VARIABLES, **spec.env, **env}, client.allocate_path("env"))
        with self.puller.select_logins(spec) as logins_env:  # `--pull` and `--platform` can cause another pull
            id_ = await client.run_checked(
                *("create", *options),
                *(word for port in ports for word in ("--publish", port)),
                *(word for volume in spec.volumes for word in ("--volume", rules.resolve_volume(volume))),
                *(*workflow_options, *env_options, *self.build_enforced_options(workflow_options)),
                *(image, *arguments),
                env={**client_env, **logins_env},
            )
        await client.run_checked("start", id_)
        try:
            container = await inspect(client.engine, id_)
        except EngineFailed as error:
            raise JobStepFailed(f"{client.engine}: {error}") from None
        self.usage.track(container)
        return container

    def build_enforced_options(self, workflow_options: Sequence[str] = ()) -> list[str]:
        """Return the options for every container of the job. Pass them last, so that no option can override them."""
        return [*self.rules.build_enforced_options(workflow_options), "--label", f"{OWNER_LABEL}={self.rules.owner}"]

    async def ensure_image(self, spec: ContainerSpec) -> str:
        """Pull the image if necessary and return its local name. Raise JobStepFailed on failure."""
        image = await (self.stored or self.puller).ensure(spec)
        self.images.append(image)
        if self.trace.is_enabled and "@" not in spec.image:  # a digest is part of the job's definition
            found = None if self.stored else await find_image(self.client.engine, image)
            self.trace.record_input(f"image {spec.image}", found.id if found else image)
            if "--pull" in spec.options or "--platform" in spec.options:
                self.trace.block(UNKNOWN_IMAGES)
        return image


def split_command(text: str) -> list[str]:
    """Split a command line into arguments. Raise JobStepFailed if it is malformed."""
    try:
        return shlex.split(text)
    except ValueError as error:
        raise JobStepFailed(f"cannot parse the command {text!r}: {error}") from None


def build_env_options(env: Mapping[str, str], file: Path) -> tuple[list[str], dict[str, str]]:
    """Return the options that pass `env` to a container, and the variables to set for the engine's client.

    Single-line variables are written to `file`; multi-line variables are passed through the client's environment. Raise
    JobStepFailed for a variable that would affect the client itself, or select other variables of the client.
    """
    lines, client_env = list[str](), dict[str, str]()
    for name, value in env.items():
        if _fits_env_file(name, value):
            lines.append(f"{name}={value}\n")
        elif name.upper().startswith(_ENGINE_VARIABLE_PREFIXES):
            raise JobStepFailed(f"cannot pass the variable {name} to a container: its value has multiple lines")
        elif name.endswith("*") or name != name.strip():  # Podman would expand or trim it
            raise JobStepFailed(f"cannot pass the variable {name!r} to a container: rename it without `*` and spaces")
        else:
            client_env[name] = value
    file.touch(0o600)
    file.write_text("".join(lines), encoding="utf-8")
    return ["--env-file", str(file), *(word for name in client_env for word in ("--env", name))], client_env


def _fits_env_file(name: str, value: str) -> bool:
    return (
        not name.startswith("#")
        and not any(character.isspace() for character in name)
        and "\n" not in value
        and "\r" not in value
        and len(value.encode("utf-8", "replace")) < _LINE_BYTES_MAX
    )
