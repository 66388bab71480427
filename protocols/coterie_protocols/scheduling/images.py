"""The record of the images in which jobs run. See SPEC.md section 7.9.

An image has one variant for each architecture. Its ID is a hash of the variants, so the ID in a run's plan never
changes its meaning.
"""

import hashlib
import re
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from coterie_protocols.names import IMAGE_LABEL_PREFIX, Cid
from coterie_protocols.scheduling.notes import SHARED_TOPIC_PREFIX, NoteValue
from coterie_protocols.scheduling.repositories import NOTE_CHARS_MAX

IMAGES_TOPIC: Final = f"{SHARED_TOPIC_PREFIX}images"
IMAGES_MAX: Final = 8
"""The number of different images that labels can have. Each takes one of the labels that a machine can announce."""
DIGEST: Final = re.compile(r"sha256:[0-9a-f]{64}")
LABEL_KEY: Final = "label/"
_VARIANT_KEY: Final = re.compile(r"image/([0-9a-f]{24})/(\w+)")
_VARIANT: Final = re.compile(rf"({DIGEST.pattern}) (baf[a-z2-7]{{56}}) (.*)", re.DOTALL)
_ID_CHARS: Final = 24


class Variant(NamedTuple):
    """An image for one architecture. `digest` is the hash of its configuration, which Docker calls the image ID."""

    digest: str
    manifest: Cid
    source: str


Variants = Mapping[str, Variant]
"""By architecture."""


class ImageRecord(NamedTuple):
    """The ID of each label's image, and all images that were ever set, by ID."""

    labels: Mapping[str, str]
    images: Mapping[str, Variants]


def compute_image_id(variants: Variants) -> str:
    lines = (f"{name} {variant.digest} {variant.manifest}\n" for name, variant in sorted(variants.items()))
    return hashlib.sha256("".join(lines).encode()).hexdigest()[:_ID_CHARS]


def read_image_record(notes: Mapping[str, NoteValue]) -> ImageRecord:
    """Parse the notes of IMAGES_TOPIC. Malformed notes, and labels whose image is unknown, are ignored."""
    images: dict[str, dict[str, Variant]] = {}
    for key, note in notes.items():
        if (name := _VARIANT_KEY.fullmatch(key)) and (fields := _VARIANT.fullmatch(note.text)):
            images.setdefault(name[1], {})[name[2]] = Variant(fields[1], Cid(fields[2]), fields[3])
    images = {id_: variants for id_, variants in images.items() if compute_image_id(variants) == id_}
    labels = {key.removeprefix(LABEL_KEY): note.text for key, note in notes.items() if key.startswith(LABEL_KEY)}
    return ImageRecord({label: id_ for label, id_ in sorted(labels.items()) if id_ in images}, images)


def build_image_notes(label: str, variants: Variants) -> dict[str, str]:
    """Return the notes that give a label an image, or that remove its image if there are no variants."""
    id_ = compute_image_id(variants) if variants else ""
    notes = {f"image/{id_}/{name}": " ".join(variant)[:NOTE_CHARS_MAX] for name, variant in variants.items()}
    return {**notes, LABEL_KEY + label: id_}


def list_required_images(labels: Iterable[str]) -> list[str]:
    """Return the IDs of the images that a task with these labels requires."""
    return [label.removeprefix(IMAGE_LABEL_PREFIX) for label in labels if label.startswith(IMAGE_LABEL_PREFIX)]
