"""Describes the images of jobs, and why a machine cannot provide one."""

from collections.abc import Iterable

from coterie.node.interface import Node
from coterie_protocols.clock.ops import TaskSpec
from coterie_protocols.identity import PeerId
from coterie_protocols.names import CONTAINERS_LABEL, IMAGE_LABEL_PREFIX, OFFLINE_LABEL, RunId
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.scheduling.images import (
    IMAGES_TOPIC,
    LABEL_KEY,
    Variants,
    list_required_images,
    read_image_record,
)
from coterie_protocols.workflow.planning.job_images import select_image_labels


def _get_variants(replica: ReplicaQueries | Node, id_: str) -> Variants:
    return read_image_record(replica.coterie.get_notes(IMAGES_TOPIC)).images.get(id_, {})


def explain_unused_image(replica: ReplicaQueries | Node, id_: RunId, labels: Iterable[str], claim_ms: int = 0) -> str:
    """Return why a job without an image lacks that of its label, or an empty string if its labels have none.

    For a job that has started, `claim_ms` excludes the images that were set later.
    """
    notes, run = replica.coterie.get_notes(IMAGES_TOPIC), replica.runs.get(id_)
    label = next(iter(select_image_labels(labels, read_image_record(notes).labels)), None)
    if label is None or run is None or run.submission is None or 0 < claim_ms < notes[LABEL_KEY + label].time_ms:
        return ""
    return f"{label} has an image, but the run was first submitted by a machine that did not know of it yet"


def describe_task_images(replica: ReplicaQueries, run: RunId, spec: TaskSpec, claim_ms: int) -> list[str]:
    """Return a line for each image that a claimed task requires, or one that says why it lacks that of its label."""
    if not (ids := list_required_images(spec.labels)):
        if CONTAINERS_LABEL in spec.labels:  # it may run in a container instead, and otherwise its log has the reason
            return []
        return [f"no image: {reason}"] if (reason := explain_unused_image(replica, run, spec.labels, claim_ms)) else []
    images = (sorted(_get_variants(replica, id_).items()) for id_ in ids)
    return [f"image: {', '.join(f'{item.digest} ({name})' for name, item in image)}" for image in images if image]


def find_image_rejection(replica: ReplicaQueries, peer: PeerId, spec: TaskSpec) -> str:
    """Return why a machine lacks an image of a task, or an empty string if it has them all."""
    ids = (
        id_
        for id_ in list_required_images(spec.labels)
        if not replica.capacity.offers(peer, [IMAGE_LABEL_PREFIX + id_])
    )
    return next((explain_missing_image(replica, peer, id_) for id_ in ids), "")


def explain_missing_image(replica: ReplicaQueries | Node, peer: PeerId, id_: str) -> str:
    """Return why a machine does not offer an image, as far as its announcement shows."""
    variants, labels = _get_variants(replica, id_), replica.capacity.get_labels(peer)
    if peer != replica.me and replica.members.get_status(peer).version is None:
        return "is offline"
    if not variants:
        return "needs an image that no admin has set"
    if labels.isdisjoint(variants):
        return f"has another architecture than the image ({', '.join(sorted(variants))})"
    if OFFLINE_LABEL not in labels:  # every machine with the full sandbox offers it
        return "lacks the sandbox that images need: run `coterie doctor` on it"
    digest = variants[min(labels.intersection(variants))].digest
    return f"does not have the image {digest[:19]} ready yet: run `coterie image list` on it"
