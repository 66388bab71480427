"""The types of the JSON documents that clients read from the daemon.

Do not edit: `make generate` writes this file from the views that the routes return, which describe the fields.
"""

from typing import Literal, TypedDict


class ImageVariantDocument(TypedDict):
    architecture: str
    digest: str
    source: str
    manifest: str


class ImageMachineDocument(TypedDict):
    name: str
    problem: str


class LabelImageDocument(TypedDict):
    label: str
    variants: list[ImageVariantDocument]
    machines: list[ImageMachineDocument]


class ImagesDocument(TypedDict):
    images: list[LabelImageDocument]
    warnings: list[str]
    schema: Literal["coterie.images/1"]
