"""Makes the images that a workflow names available to a job's own engine, through the machine's image stores."""

import socket
from collections.abc import AsyncGenerator, Sequence
from contextlib import ExitStack, asynccontextmanager
from dataclasses import dataclass, replace
from ipaddress import ip_address
from pathlib import Path
from typing import Final

import trio

from coterie.actions.runner.containers.engine import Engine, EngineFailed
from coterie.actions.runner.containers.spec import ContainerSpec
from coterie.actions.runner.images.image_names import HUB, is_official_image, qualify_image_name
from coterie.actions.runner.images.image_stores import ImageStore, JobImageStores, StoredImage, find_stored_image
from coterie.actions.runner.images.pull_locks import cancel_between_layers, serialize_pulls
from coterie.actions.runner.images.pulls import ImagePuller, find_image, validate_image_name
from coterie.actions.runner.job_helpers.buildx.instructions import parse_instructions
from coterie.actions.runner.steps.step_use import JobStepFailed
from coterie.system.disk import translate_disk_errors
from coterie.system.wall_clock import unix_ms

TAG_AGE_MS_MAX: Final = 24 * 3600 * 1000
"""After this time a tag is pulled again, so that the first job to ask for it does not fix its version for others."""
REFRESH_S_MAX: Final = 600.0
"""Podman waits forever for a registry that has stopped responding."""
COPY_S_MAX: Final = 1800.0
LOOKUP_S_MAX: Final = 10.0


@dataclass(frozen=True, slots=True)
class StoredImages:
    """The images of one job. `job` pulls with the job's engine, and `machine` with the machine's."""

    stores: JobImageStores
    job: ImagePuller
    machine: ImagePuller

    async def ensure(self, spec: ContainerSpec) -> str:
        """Return the ID or name of the image in the job's engine. Raise JobStepFailed on failure.

        An image that a step has built comes first, and then one that the machine's own engine has.
        """
        name, stores, asked_ms = validate_image_name(spec.image), self.stores, unix_ms()
        stored = next(filter(None, (store.find(name) for store in stores.readable)), None)
        visible = await find_image(self.job.client.engine, name)
        if visible and (stored is None or stored.id != visible.id):
            return visible.id
        if local := await find_image(self.machine.client.engine, name):
            if visible is None or stored is None or stored.source_id != local.id:
                stored = await self._copy(self.machine.client.engine, local.id, local.tags)
                stores.private.record(name, stored)
            return stored.id
        if visible is None or stored is None:
            return await self._fetch(spec, asked_ms)
        if stored.source_id or "@" in name or _is_fresh(stored):
            return stored.id
        try:
            with trio.fail_after(REFRESH_S_MAX):
                return await replace(self, machine=replace(self.machine, retries=False))._fetch(spec, asked_ms)
        except (JobStepFailed, trio.TooSlowError):
            self.job.write(f"##[warning]Cannot check {name} for a newer version, so the stored image is used.")
            return stored.id

    async def _fetch(self, spec: ContainerSpec, asked_ms: int) -> str:
        """Add an image to one of the job's stores, and return its ID."""
        name, stores = spec.image, self.stores
        if stores.shared and is_official_image(name) and not spec.username:
            return (await self._pull(spec, stores.shared, asked_ms)).id
        is_pinned = "@" in name  # a copy would have another digest
        if spec.username or self.machine.uses_machine_logins or is_pinned or not await has_public_registry(name):
            return (await self._pull(spec, stores.private, asked_ms)).id
        with ExitStack() as stack:
            await (downloads := stores.get_download_store(name)).open(stack, creates=True)
            if (download := downloads.find(name)) is None or not _is_fresh(download):
                download = await self._pull(spec, downloads, asked_ms)
            image = stores.private.find(name)
            if image is None or image.id != download.id:
                image = await self._copy(self._open(downloads), download.id, (name,))
        stores.private.record(name, replace(download, id=image.id))
        return image.id

    async def _pull(self, spec: ContainerSpec, store: ImageStore, asked_ms: int) -> StoredImage:
        """Pull an image, unless another job has added it to the store since this one asked for it."""
        async with serialize_pulls(store, spec.image):
            if (stored := store.find(spec.image)) and stored.pulled_ms >= asked_ms:
                return stored
            async with self._modify(store) as engine:
                await self.machine.with_engine(engine).pull(spec)
            if (image := await find_image(engine, qualify_image_name(spec.image))) is None:
                raise JobStepFailed(f"image {spec.image} was pulled, but is missing from {store.directory}")
            store.record(spec.image, stored := StoredImage(image.id, unix_ms()))
        return stored

    async def _copy(self, source: Engine, source_id: str, tags: tuple[str, ...]) -> StoredImage:
        archive = self.machine.client.allocate_path("archive")
        try:
            await source.query("save", "--output", str(archive), source_id, timeout_s=COPY_S_MAX)
            async with self._modify(self.stores.private) as engine:
                output = await engine.query("pull", "--quiet", f"docker-archive:{archive}", timeout_s=COPY_S_MAX)
            image = StoredImage(output.split()[-1], unix_ms(), source_id)
            if tags:
                await engine.query("tag", image.id, *map(qualify_image_name, tags))
        except EngineFailed as error:
            raise JobStepFailed(f"cannot copy an image to the job's engine: {error}") from None
        finally:
            archive.unlink(missing_ok=True)
        return image

    @asynccontextmanager
    async def _modify(self, store: ImageStore) -> AsyncGenerator[Engine]:
        """Yield an engine for a pull that may be interrupted. Its temporary files are removed with the job."""
        engine, temporary_dir = self._open(store), self.machine.client.allocate_path("downloads")
        with translate_disk_errors(temporary_dir):
            temporary_dir.mkdir()
        try:
            async with cancel_between_layers(store):
                yield replace(engine, env={**engine.build_environment(), "TMPDIR": str(temporary_dir)})
        except BaseException:  # a cancellation can leave an incomplete layer too
            with trio.CancelScope(shield=True):  # the running engines of other jobs read this store
                await store.repair(self.job.client.engine.program, self.job.write)
            raise

    def _open(self, store: ImageStore) -> Engine:
        return store.build_engine(self.job.client.engine.program)


async def has_public_registry(image: str) -> bool:
    """Return whether the image's registry is known to be on the internet, where it serves all jobs alike.

    A registry on this machine or a private network may be a job's own server, or rely on the network for access
    control. A job may also listen on another port of the machine's public address.
    """
    host, _, port = qualify_image_name(image).partition("/")[0].partition(":")
    if port not in ("", "443"):
        return False
    if host == HUB:  # a machine that uses a proxy or a mirror may be unable to resolve it
        return True
    try:
        with trio.fail_after(LOOKUP_S_MAX):
            results = await trio.socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except (OSError, UnicodeError, trio.TooSlowError):  # the pull reports this, unless a proxy resolves the name
        return False
    return all(ip_address(result[4][0]).is_global for result in results)


def _is_fresh(image: StoredImage) -> bool:
    return unix_ms() - image.pulled_ms < TAG_AGE_MS_MAX


async def predict_image_id(engine: Engine, directory: Path, scopes: Sequence[str], name: str) -> str:
    """Return the ID of the image that a job would use, or "" if it would pull one. May raise JobStepFailed."""
    if local := await find_image(engine, validate_image_name(name)):
        return local.id
    stored = find_stored_image(directory, scopes, name)
    return stored.id if stored and _is_fresh(stored) else ""


def list_base_images(dockerfile: str) -> list[str]:
    """Return the images that a Dockerfile names literally after FROM."""
    images, stages = dict[str, None](), {"scratch"}
    for item in parse_instructions(dockerfile.encode(errors="replace")):
        if item.name == b"FROM" and (words := item.arguments.decode().split()):
            if words[0].lower() not in stages and "$" not in words[0]:
                images[words[0]] = None
            stages.update(map(str.lower, words[2:]))
    return list(images)
