"""Makes the containers of one job, and has their images: from here, from a registry, or built of a Dockerfile.

Source: actions/runner, DockerCommandManager.cs.
"""

import base64
import json
import os
import re
import shlex
import stat
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from coterie.runner.containers.engine import Engine, EngineClient, EngineFailed
from coterie.runner.containers.engines import OWNER_LABEL, Inspected, inspect
from coterie.runner.containers.rules import ContainerRules, port_option
from coterie.runner.containers.spec import ContainerSpec
from coterie.runner.steps.step_use import JobStepFailed
from coterie.sandbox.untrusted_files import remove_tree

_REFERENCE: Final = re.compile(
    r"([\w.-]+(:\d+)?/)?[\w][\w.-]*(/[\w][\w.-]*)*(:[\w][\w.-]{0,127})?(@sha256:[0-9a-f]{64})?", re.ASCII
)
"""Neither an option nor a file of this machine, which podman would take as well."""
_HUB: Final = "docker.io"
_HUB_KEY: Final = "https://index.docker.io/v1/"


MARKS: Final[Mapping[str, str]] = {"CI": "true", "GITHUB_ACTIONS": "true"}
_LINE_BYTES_MAX: Final = 60_000
"""Docker reads no longer line from a file of variables."""
_OF_ENGINE: Final = (
    *("BUILDAH", "CONTAINER", "DBUS_", "DOCKER", "GO", "HOME", "LD_", "NETAVARK", "NOTIFY_", "PATH", "PODMAN"),
    *("REGISTRY_", "SSL_", "STORAGE_", "TMPDIR", "XDG_", "_"),
)
"""The first letters of variables with which a workflow could command the engine's client, which runs on the host."""


@dataclass(frozen=True, slots=True)
class Creation:
    """Makes them as the `rules` allow; `images` are those that were used."""

    client: EngineClient
    rules: ContainerRules
    write: Callable[[str], None]
    images: list[str] = field(default_factory=list[str])

    async def start(
        self, spec: ContainerSpec, options: Sequence[str], env: Mapping[str, str], arguments: Sequence[str] = ()
    ) -> Inspected:
        """Starts a container; returns what the engine tells. `options` and `env` are ours. Raises JobStepFailed."""
        rules, client = self.rules, self.client
        asked = rules.options(spec.options)
        image = await self.image(spec)
        given, passed = variable_options({**MARKS, **spec.env, **env}, client.new_path("env"))
        id_file = client.new_path("id")
        await client.do(
            *("create", *options),
            *(word for port in spec.ports for word in ("--publish", port_option(port))),
            *(word for volume in spec.volumes for word in ("--volume", rules.volume(volume))),
            *(*asked, *given, *self.own_options(asked)),
            *("--cidfile", str(id_file), image, *arguments),
            env=passed,
        )
        id_ = id_file.read_text().strip()
        await client.do("start", id_)
        try:
            return await inspect(client.engine, id_)
        except EngineFailed as error:
            raise JobStepFailed(f"{client.engine}: {error}") from None

    def own_options(self, asked: Sequence[str] = ()) -> list[str]:
        """The options of every container of the job; they stand last, where no other option can undo them."""
        return [*self.rules.own_options(asked), "--label", f"{OWNER_LABEL}={self.rules.owner}"]

    async def image(self, spec: ContainerSpec) -> str:
        """The name of the image, once it is on this machine. Raises JobStepFailed."""
        engine, image = self.client.engine, checked_image(spec.image)
        if not await is_here(engine, image):
            image = full_name(image)
            if not await is_here(engine, image):
                await self._pull(spec)
        self.images.append(image)
        return image

    async def _pull(self, spec: ContainerSpec) -> None:
        folder = self.client.new_path("pull")
        folder.mkdir(mode=0o700)
        try:
            ended = await self.client.run(*pull_command(self.client.engine, spec, folder), listener=self.write)
        finally:
            remove_tree(folder)  # it has the credentials
        if not ended.ok:
            raise JobStepFailed(f"The image {spec.image} is not on this machine, and cannot be fetched")


def words_of(text: str) -> list[str]:
    """A command line as separate words. Raises JobStepFailed."""
    try:
        return shlex.split(text)
    except ValueError as error:
        raise JobStepFailed(f"The command {text!r} cannot be read: {error}") from None


def variable_options(env: Mapping[str, str], file: Path) -> tuple[list[str], dict[str, str]]:
    """The options that give `env` to a container, and what the engine's client must have in its own environment.

    Writes `file`, which has a line for each variable; those with several lines go by the client's environment. Raises
    JobStepFailed for one with several lines that the client would take for its own.
    """
    lines, passed = list[str](), dict[str, str]()
    for name, value in env.items():
        if _is_plain(name, value):
            lines.append(f"{name}={value}\n")
        elif name.upper().startswith(_OF_ENGINE):
            raise JobStepFailed(f"The variable {name} has several lines, and cannot be given to a container")
        else:
            passed[name] = value
    file.touch(0o600)
    file.write_text("".join(lines), encoding="utf-8")
    return ["--env-file", str(file), *(word for name in passed for word in ("--env", name))], passed


def _is_plain(name: str, value: str) -> bool:
    return (
        not name.startswith("#")
        and not any(sign.isspace() for sign in name)
        and "\n" not in value
        and "\r" not in value
        and len(value.encode("utf-8", "replace")) < _LINE_BYTES_MAX
    )


def checked_image(image: str) -> str:
    """The name of an image, as it is. Raises JobStepFailed for what is none."""
    if not _REFERENCE.fullmatch(image) or image.startswith("-"):
        raise JobStepFailed(f"'{image}' is no name of a container image")
    return image


def full_name(image: str) -> str:
    """The name with its registry: Docker's, where none is named."""
    registry, slash, _ = image.partition("/")
    if slash and (registry == "localhost" or "." in registry or ":" in registry):
        return image
    return f"{_HUB}/{image}" if slash else f"{_HUB}/library/{image}"


async def is_here(engine: Engine, image: str) -> bool:
    """Is the image on this machine?"""
    try:
        await engine.ask("image", "inspect", image)
    except EngineFailed:
        return False
    return True


def pull_command(engine: Engine, spec: ContainerSpec, folder: Path) -> list[str]:
    """The arguments that fetch an image; credentials go by a file in `folder`, and stay there no longer than that."""
    name = full_name(spec.image)
    if not spec.username:
        return ["pull", name]
    registry = name.partition("/")[0]
    secret = base64.b64encode(f"{spec.username}:{spec.password}".encode()).decode()
    known = {"auths": {_HUB_KEY if registry == _HUB else registry: {"auth": secret}}}
    file = folder / "config.json"
    file.touch(0o600)
    file.write_text(json.dumps(known), encoding="utf-8")
    if engine.is_podman:
        return ["pull", "--authfile", str(file), name]
    return ["--config", str(folder), "pull", name]


def copy_context(source: Path, inside: Path, to: Path) -> None:
    """Lays out the files from which an image is built where no step can change what they are.

    The engine reads them with the daemon's rights: no link may lead it out of what the job itself can see. Raises
    JobStepFailed where `source` lies outside of `inside`, which is free of links.
    """
    try:
        top = os.open(source, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    except OSError as error:
        raise JobStepFailed(f"{source}: {error.strerror}") from None
    try:
        if not Path(os.readlink(f"/proc/self/fd/{top}")).is_relative_to(inside):
            raise JobStepFailed(f"{source} lies outside of the job's folders")
        to.mkdir(mode=0o700, parents=True)
        for path, folders, files, folder in os.fwalk(".", dir_fd=top):
            for name in folders + files:
                _link(folder, name, to / path / name)
    finally:
        os.close(top)


def _link(folder: int, name: str, to: Path) -> None:
    """Links a file under another name; makes folders and links anew, and nothing else."""
    mode = os.stat(name, dir_fd=folder, follow_symlinks=False).st_mode
    if stat.S_ISDIR(mode):
        to.mkdir(mode=stat.S_IMODE(mode) | 0o700)
    elif stat.S_ISLNK(mode):
        to.symlink_to(os.readlink(name, dir_fd=folder))
    elif stat.S_ISREG(mode):
        os.link(name, to, src_dir_fd=folder, follow_symlinks=False)
