"""Creates the containers of one job and pulls their images.

Source: actions/runner, DockerCommandManager.cs.
"""

import re
import shlex
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from coterie.runner.containers.engine import NO_VARIABLES, Engine, EngineClient, EngineFailed
from coterie.runner.containers.engines import OWNER_LABEL, ContainerInfo, inspect
from coterie.runner.containers.logins import HUB, LOGINS_HINT, encode_login, replace_logins
from coterie.runner.containers.rules import ContainerRules, format_port_option
from coterie.runner.containers.spec import ContainerSpec
from coterie.runner.containers.usage import ContainerUsage
from coterie.runner.steps.step_use import JobStepFailed

_REFERENCE: Final = re.compile(
    r"([\w.-]+(:\d+)?/)?[\w][\w.-]*(/[\w][\w.-]*)*(:[\w][\w.-]{0,127})?(@sha256:[0-9a-f]{64})?", re.ASCII
)
"""Matches a valid image reference. It excludes options and local files, which Podman would otherwise accept."""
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
    """Creates containers subject to `rules`. `images` records the images that were used."""

    client: EngineClient
    rules: ContainerRules
    write: Callable[[str], None]
    uses_machine_logins: bool = False
    images: list[str] = field(default_factory=list[str])
    usage: ContainerUsage = field(default_factory=ContainerUsage)

    async def start(
        self, spec: ContainerSpec, options: Sequence[str], env: Mapping[str, str], arguments: Sequence[str] = ()
    ) -> ContainerInfo:
        """Start a container and return its details. Raise JobStepFailed on failure.

        `options` and `env` come from the runner, not from the workflow.
        """
        rules, client = self.rules, self.client
        workflow_options = rules.parse_options(spec.options)
        image = await self.ensure_image(spec)
        env_options, client_env = build_env_options({**CI_VARIABLES, **spec.env, **env}, client.allocate_path("env"))
        id_file = client.allocate_path("id")
        with self.select_logins(spec) as logins_env:  # `--pull` and `--platform` can cause another pull
            await client.run_checked(
                *("create", *options),
                *(word for port in spec.ports for word in ("--publish", format_port_option(port))),
                *(word for volume in spec.volumes for word in ("--volume", rules.resolve_volume(volume))),
                *(*workflow_options, *env_options, *self.build_enforced_options(workflow_options)),
                *("--cidfile", str(id_file), image, *arguments),
                env={**client_env, **logins_env},
            )
        id_ = id_file.read_text().strip()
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
        engine, image = self.client.engine, validate_image_name(spec.image)
        if not await has_image(engine, image):
            image = qualify_image_name(image)
            if not await has_image(engine, image):
                await self._pull(spec)
        self.images.append(image)
        return image

    async def _pull(self, spec: ContainerSpec) -> None:
        with self.select_logins(spec) as env:
            exit_status = await self.client.run("pull", qualify_image_name(spec.image), env=env, listener=self.write)
        if not exit_status.ok:
            hint = "" if spec.username else self.logins_hint
            raise JobStepFailed(f"image {spec.image} is not available locally and cannot be pulled{hint}")

    def select_logins(self, spec: ContainerSpec | None = None) -> AbstractContextManager[Mapping[str, str]]:
        """Provide the variables for a client that may pull images. A container's own `credentials` take precedence."""
        logins: Mapping[str, object] = {}
        if spec is not None and spec.username:
            logins = encode_login(qualify_image_name(spec.image).partition("/")[0], spec.username, spec.password)
        elif self.uses_machine_logins:
            return nullcontext(NO_VARIABLES)
        return replace_logins(self.client.allocate_path("logins"), logins)

    @property
    def logins_hint(self) -> str:
        """The text to append to the error of a pull that had no `credentials`."""
        return "" if self.uses_machine_logins else f". {LOGINS_HINT}"


def split_command(text: str) -> list[str]:
    """Split a command line into arguments. Raise JobStepFailed if it is malformed."""
    try:
        return shlex.split(text)
    except ValueError as error:
        raise JobStepFailed(f"cannot parse the command {text!r}: {error}") from None


def build_env_options(env: Mapping[str, str], file: Path) -> tuple[list[str], dict[str, str]]:
    """Return the options that pass `env` to a container, and the variables to set for the engine's client.

    Single-line variables are written to `file`; multi-line variables are passed through the client's environment. Raise
    JobStepFailed for a multi-line variable that would affect the client itself.
    """
    lines, client_env = list[str](), dict[str, str]()
    for name, value in env.items():
        if _fits_env_file(name, value):
            lines.append(f"{name}={value}\n")
        elif name.upper().startswith(_ENGINE_VARIABLE_PREFIXES):
            raise JobStepFailed(f"cannot pass the variable {name} to a container: its value has multiple lines")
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


def validate_image_name(image: str) -> str:
    """Return `image` unchanged. Raise JobStepFailed if it is not a valid image name."""
    if not _REFERENCE.fullmatch(image) or image.startswith("-"):
        raise JobStepFailed(f"invalid container image name '{image}'")
    return image


def qualify_image_name(image: str) -> str:
    """Return the image name with its registry, which defaults to Docker Hub."""
    registry, slash, _ = image.partition("/")
    if slash and (registry == "localhost" or "." in registry or ":" in registry):
        return image
    return f"{HUB}/{image}" if slash else f"{HUB}/library/{image}"


async def has_image(engine: Engine, image: str) -> bool:
    try:
        await engine.query("image", "inspect", image)
    except EngineFailed:
        return False
    return True
