"""Sets, lists and removes the images of labels."""

import re
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from dataclasses import dataclass, replace
from typing import Final, Literal

from coterie.cluster.diagnosis.images import explain_missing_image
from coterie.cluster.uploaded_blobs import store_upload
from coterie.features.images.manifest import MANIFEST_BYTES_MAX, Manifest
from coterie.formats.humanize import format_binary_size
from coterie.node.interface import Node
from coterie.node.ports.blobs import Blobs
from coterie_protocols.errors import NotAllowed, NotFound, UserError
from coterie_protocols.names import IMAGE_LABEL_PREFIX, Cid
from coterie_protocols.scheduling.images import (
    IMAGES_MAX,
    IMAGES_TOPIC,
    ImageRecord,
    Variant,
    build_image_notes,
    compute_image_id,
    read_image_record,
)

_LABEL: Final = re.compile(r"(?!coterie-)[a-z0-9][a-z0-9._-]{0,63}")


@dataclass(frozen=True, slots=True)
class ImageVariantView:
    """`manifest` is the CID of a JSON blob with the image's variables as `env`, and the CIDs of its `layers`."""

    architecture: str
    digest: str
    source: str
    manifest: str


@dataclass(frozen=True, slots=True)
class ImageMachineView:
    """A machine that runs jobs with the label. `problem` is empty if it has the image ready."""

    name: str
    problem: str


@dataclass(frozen=True, slots=True)
class LabelImageView:
    label: str
    variants: tuple[ImageVariantView, ...]
    machines: tuple[ImageMachineView, ...]


@dataclass(frozen=True, slots=True)
class ImagesView:
    """The labels that have images."""

    images: tuple[LabelImageView, ...]
    warnings: tuple[str, ...]
    schema: Literal["coterie.images/1"] = "coterie.images/1"


@dataclass(frozen=True, slots=True)
class ImageService:
    """`problems` and `try_image` are those of this machine's `ImageProvider`."""

    node: Node
    blobs: Blobs
    problems: Mapping[str, str]
    try_image: Callable[[str, Variant], Awaitable[str]]
    blob_bytes_max: int

    def _read_record(self) -> ImageRecord:
        return read_image_record(self.node.coterie.get_notes(IMAGES_TOPIC))

    def describe(self) -> ImagesView:
        record = self._read_record()
        images = tuple(
            LabelImageView(
                label,
                tuple(
                    ImageVariantView(name, variant.digest, variant.source, variant.manifest)
                    for name, variant in sorted(record.images[id_].items())
                ),
                self._describe_machines(label, id_),
            )
            for label, id_ in record.labels.items()
        )
        unoffered = (
            f"no machine offers the label {image.label}; if it is misspelled: coterie image remove {image.label}"
            for image in images
            if not image.machines
        )
        return ImagesView(images, tuple(unoffered))

    def _describe_machines(self, label: str, id_: str) -> tuple[ImageMachineView, ...]:
        node, machines = self.node, list[ImageMachineView]()
        for peer in node.members.find_with_role("work"):
            if node.capacity.offers(peer, [label]):
                is_ready = node.capacity.offers(peer, [IMAGE_LABEL_PREFIX + id_])
                problem = "" if is_ready else explain_missing_image(node, peer, id_)
                problem = self.problems.get(id_, problem) if peer == node.me else problem
                machines.append(ImageMachineView(node.members.get_name(peer), problem))
        return tuple(sorted(machines, key=lambda machine: machine.name))

    def check_change(self, label: str | None = None) -> None:
        """Raise UserError unless this machine may change images, and the label is valid."""
        if not (self.node.local.may("admin") and self.node.local.may("submit")):
            raise NotAllowed(
                "changing images needs the admin and submit roles", "run the command on an admin's machine"
            )
        if label is not None and not _LABEL.fullmatch(label.lower()):
            raise UserError(f"{label!r} cannot have an image", "use a label from `runs-on`, such as ubuntu-latest")

    async def add_layer(self, chunks: AsyncIterator[bytes]) -> tuple[Cid, int]:
        """Store a layer, and return its CID and size. Unless `set` refers to it, it expires like other blobs."""
        self.check_change()
        too_large = UserError(
            f"a layer exceeds {format_binary_size(self.blob_bytes_max)}",
            "split it into several layers, or increase blob_bytes_max on every machine",
        )
        return await store_upload(chunks, self.blobs, self.blob_bytes_max, too_large)

    async def set(self, label: str, architecture: str, digest: str, source: str, manifest: Manifest) -> ImagesView:
        """Replace the label's image for one architecture. Raise UserError if jobs cannot start in it."""
        self.check_change(label)
        if missing := [layer for layer in manifest.layers if not self.blobs.touch(Cid(layer))]:
            raise NotFound(f"the layer {missing[0]} is not on this machine", "run the command again")
        if len(data := manifest.model_dump_json().encode()) > MANIFEST_BYTES_MAX:
            raise UserError(f"the image's variables exceed {format_binary_size(MANIFEST_BYTES_MAX)}", "use fewer")
        obstacle = await self.try_image(architecture, variant := Variant(digest, self.blobs.put(data), source))
        record, label = self._read_record(), label.lower()
        variants = {**record.images.get(record.labels.get(label, ""), {}), architecture: variant}
        if len({*{**record.labels, label: compute_image_id(variants)}.values()}) > IMAGES_MAX:
            raise UserError(f"labels can have at most {IMAGES_MAX} different images", "coterie image remove LABEL")
        await self.node.write_notes(IMAGES_TOPIC, build_image_notes(label, variants))
        view, warning = self.describe(), f"this machine cannot check that jobs can start in the image: {obstacle}"
        return replace(view, warnings=(*view.warnings, warning)) if obstacle else view

    async def remove(self, label: str) -> ImagesView:
        self.check_change(label)
        if label.lower() not in self._read_record().labels:
            raise NotFound(f"the label {label} has no image", "see: coterie image list")
        await self.node.write_notes(IMAGES_TOPIC, build_image_notes(label.lower(), {}))
        return self.describe()
