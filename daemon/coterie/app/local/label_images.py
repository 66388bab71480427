"""Gives the jobs of a local run the images of their labels.

The user's own daemon has them unpacked. Those of another daemon, such as the system service, have another user's IDs,
so their layers are read through the control socket and unpacked again.
"""

import fcntl
import json
import os
from collections.abc import Callable, Collection, Mapping, Sequence
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Any, Final

import trio

from coterie.actions.runner.job_images.store import JOB_IMAGES_DIR, ImageIndex, JobImageStore, name_image_dir
from coterie.actions.runner.jobs.job_runner import JobRunner
from coterie.system.disk import translate_disk_errors
from coterie.system.locations import list_client_sockets, may_exist
from coterie.system.machine import get_architecture
from coterie_protocols.errors import UserError
from coterie_protocols.workflow.model import Submission
from coterie_protocols.workflow.planning.job_images import pin_images, select_image_labels

if TYPE_CHECKING:
    from coterie.features.images.documents import ImagesDocument

QUERY_S_MAX: Final = 10.0
_Variants = Mapping[str, Mapping[str, str]]
"""The image of each label for this machine's architecture. It is empty if the label has only others."""


async def use_label_images(submission: Submission, jobs: JobRunner, report: Callable[[str], None]) -> Submission:
    """Return the submission with the images that `jobs` can provide. A job that lacks its image logs the reason."""
    index, socket = jobs.job_images.read_index(), next(filter(may_exist, list_client_sockets(None)), None)
    variants: _Variants = {}
    if socket and not (index.labels and os.access(socket, os.W_OK) and socket.stat().st_uid == os.geteuid()):
        jobs.job_images = JobImageStore(jobs.image_dir.with_name(JOB_IMAGES_DIR))
        variants = _ask_daemon(socket, jobs.job_images, report)
        index = ImageIndex({label: variant.get("digest", "") for label, variant in variants.items()})
    if not (images := pin_images(submission, index.labels).options.images):
        return submission
    from coterie.actions.runner.job_images.layout import find_image_obstacle  # lazy: it would delay other runs

    if not (problem := find_image_obstacle(await jobs.find_isolation())) and socket and variants:
        try:
            await _fetch_images(socket, jobs, variants, images, report)
        except UserError as error:
            problem = f"it could not be copied from the daemon: {error.message}"
    ready = () if problem else jobs.job_images.read_index().ready

    def explain_unused(_run: str, labels: Sequence[str]) -> str:
        label = next(iter(select_image_labels(labels, images)), "")
        return label and f"{label} has an image, but {problem or 'this machine lacks it (see `coterie image list`)'}"

    jobs.job_images.explain_unused = explain_unused
    return pin_images(submission, {label: id_ for label, id_ in images.items() if id_ in ready})


def list_service_image_labels() -> list[str]:
    """Return the labels that have images in another user's daemon, if this user can ask it."""
    socket = next(filter(may_exist, list_client_sockets(None)), None)
    if socket is None or not os.access(socket, os.W_OK) or socket.stat().st_uid == os.geteuid():
        return []
    return list(_ask_daemon(socket, None, lambda _: None))


def _ask_daemon(socket: Path, copies: JobImageStore | None, report: Callable[[str], None]) -> _Variants:
    """Return the daemon's images. If it has none, remove the `copies` of earlier ones."""
    from coterie.client.calls.connection import Connection, DaemonNotRunning, RequestRejected

    images: list[Any] = []
    try:
        document: ImagesDocument = Connection(socket).get("/v1/images", timeout_s=QUERY_S_MAX)
        images = document.get("images", [])
        if copies and not images:
            copies.remove_others(())
    except UserError as error:
        has_no_images = isinstance(error, DaemonNotRunning | RequestRejected) and os.access(socket, os.W_OK)
        if not has_no_images:
            report(f"warning: jobs use this machine's tools even if their label has an image: {error.message}")
    own = get_architecture()
    return {
        image["label"]: next((item for item in image["variants"] if item["architecture"] == own), dict[str, str]())
        for image in images
    }


async def _fetch_images(
    socket: Path, jobs: JobRunner, variants: _Variants, labels: Collection[str], report: Callable[[str], None]
) -> None:
    """Unpack the images of `labels` unless an earlier run did, and remove those that no label has."""
    from coterie.client.calls.client import Client

    store, subordinate = jobs.job_images, (await jobs.find_isolation()).confinement.subordinate
    names = {item["digest"]: name_image_dir(item["digest"], subordinate) for item in variants.values() if item}

    def download(cid: str, path: Path) -> Path:
        with Client(socket).blob(cid, None) as (_, chunks), path.open("wb") as file:
            file.writelines(chunks)
        return path

    with translate_disk_errors(store.directory), store.directory.with_suffix(".lock").open("w") as lock:
        await trio.to_thread.run_sync(fcntl.flock, lock, fcntl.LOCK_EX, abandon_on_cancel=True)
        store.remove_others(names.values())
        for label in labels:
            if (item := variants[label]) and not store.has(name := names[item["digest"]]):
                report(f"unpacking the image of {label}, which later runs keep")
                with TemporaryDirectory(dir=store.directory.parent) as directory:
                    manifest = json.loads(download(item["manifest"], Path(directory, "manifest")).read_bytes())
                    layers = [download(cid, Path(directory, str(n))) for n, cid in enumerate(manifest["layers"])]
                    await store.unpack(name, item["digest"], manifest["env"], layers, subordinate)
        store.publish(ImageIndex(ready={digest: name for digest, name in names.items() if store.has(name)}))
