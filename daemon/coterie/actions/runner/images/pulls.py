"""Finds images in an engine, and pulls them with the logins that the job may use."""

import json
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, replace
from typing import Final

import trio

from coterie.actions.runner.containers.engine import NO_VARIABLES, Engine, EngineClient, EngineFailed, find_error_line
from coterie.actions.runner.containers.job_engine import JobEngine
from coterie.actions.runner.containers.spec import ContainerSpec
from coterie.actions.runner.images.image_names import (
    IMAGE_NAME_HINT,
    has_loopback_registry,
    is_valid_image_name,
    list_exact_names,
    qualify_image_name,
)
from coterie.actions.runner.images.logins import LOGINS_HINT, encode_login, replace_logins, use_login
from coterie.actions.runner.job_helpers.retries import RETRY_DELAYS_S, is_temporary_failure
from coterie.actions.runner.steps.step_use import JobStepFailed

_ERROR_LINES_MAX: Final = 10


@dataclass(frozen=True, slots=True)
class Image:
    """An image in an engine, and the `name` under which it was found."""

    name: str
    id: str
    tags: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class ImagePuller:
    """Pulls one job's images with the engine of `client`."""

    client: EngineClient
    write: Callable[[str], None]
    uses_machine_logins: bool = False
    retries: bool = True

    def with_engine(self, engine: Engine) -> "ImagePuller":
        return replace(self, client=self.client.with_engine(engine))

    async def ensure(self, spec: ContainerSpec) -> str:
        """Pull the image if necessary and return its local name. Raise JobStepFailed on failure."""
        if image := await find_image(self.client.engine, validate_image_name(spec.image)):
            return image.name
        await self.pull(spec)
        return qualify_image_name(spec.image)

    async def pull(self, spec: ContainerSpec) -> None:
        """Pull the image. Raise JobStepFailed on failure."""
        delays_s = list(RETRY_DELAYS_S if self.retries else ())
        while error := await self._try_pull(spec):
            failure = f"image {spec.image} is not available locally and cannot be pulled"
            if not is_temporary_failure(error):
                raise JobStepFailed(failure + ("" if spec.username else self.logins_hint))
            if not delays_s:
                raise JobStepFailed(f"{failure}. Check its registry, and rerun the job. {error}")
            self.write(f"Trying again in {delays_s[0]:g} s")
            await trio.sleep(delays_s.pop(0))

    async def _try_pull(self, spec: ContainerSpec) -> str:
        """Return the engine's error, or "" on success."""
        name, output = qualify_image_name(spec.image), deque[str](maxlen=_ERROR_LINES_MAX)

        def write(line: str) -> None:
            output.append(line)
            self.write(line)

        options = ["--tls-verify=false"] if self.client.engine.is_podman and has_loopback_registry(name) else []
        with self.select_logins(spec) as env:
            exit_status = await self.client.run("pull", *options, name, env=env, listener=write)
        return "" if exit_status.ok else find_error_line(output) or str(exit_status)

    def select_logins(self, spec: ContainerSpec | None = None) -> AbstractContextManager[Mapping[str, str]]:
        """Provide the variables for a client that may pull images. A container's own `credentials` take precedence."""
        logins: Mapping[str, object] = {}
        if spec is not None and spec.username:
            logins = encode_login(qualify_image_name(spec.image).partition("/")[0], spec.username, spec.password)
        if isinstance(self.client.engine, JobEngine):  # its client sees only the logins that steps have made
            return use_login(self.client.allocate_path("login"), logins) if logins else nullcontext(NO_VARIABLES)
        if self.uses_machine_logins and not logins:
            return nullcontext(NO_VARIABLES)
        return replace_logins(self.client.allocate_path("logins"), logins)

    @property
    def logins_hint(self) -> str:
        """The text to append to the error of a pull that had no `credentials`."""
        return "" if self.uses_machine_logins else f". {LOGINS_HINT}"


def validate_image_name(image: str) -> str:
    """Return `image` unchanged. Raise JobStepFailed if it is not a valid image name."""
    if not is_valid_image_name(image):
        raise JobStepFailed(f"invalid container image name '{image}': {IMAGE_NAME_HINT}")
    return image


async def find_image(engine: Engine, name: str) -> Image | None:
    """Return the image that has a name, with or without its registry, or None."""
    for candidate in list_exact_names(name, is_podman=engine.is_podman):
        try:
            [details] = json.loads(await engine.query("image", "inspect", candidate))
            return Image(candidate, str(details["Id"]).removeprefix("sha256:"), tuple(details.get("RepoTags") or ()))
        except (EngineFailed, ValueError, TypeError, KeyError):
            continue
    return None
