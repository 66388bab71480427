"""Describes the images of jobs, and why a machine cannot provide one."""

from coterie.node.interface import Node
from coterie_protocols.clock.ops import TaskSpec
from coterie_protocols.identity import PeerId
from coterie_protocols.names import IMAGE_LABEL_PREFIX, OFFLINE_LABEL
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.scheduling.images import IMAGES_TOPIC, Variants, list_required_images, read_image_record
from coterie_protocols.sync.messages import IMAGES_VERSION


def _get_variants(replica: ReplicaQueries | Node, id_: str) -> Variants:
    return read_image_record(replica.coterie.get_notes(IMAGES_TOPIC)).images.get(id_, {})


def describe_task_images(replica: ReplicaQueries, spec: TaskSpec) -> list[str]:
    """Return a line for each image that a task requires."""
    images = (sorted(_get_variants(replica, id_).items()) for id_ in list_required_images(spec.labels))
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
    if peer != replica.me:
        if (version := replica.members.get_status(peer).version) is None:
            return "is offline"
        if version < IMAGES_VERSION:
            return "runs a release before 0.5.0, which cannot run jobs in images"
    if not variants:
        return "needs an image that no admin has set"
    if labels.isdisjoint(variants):
        return f"has another architecture than the image ({', '.join(sorted(variants))})"
    if OFFLINE_LABEL not in labels:  # every machine with the full sandbox offers it
        return "lacks the sandbox that images need: run `coterie doctor` on it"
    digest = variants[min(labels.intersection(variants))].digest
    return f"does not have the image {digest[:19]} ready yet: run `coterie image list` on it"
