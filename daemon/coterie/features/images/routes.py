"""The routes for `coterie image`."""

from typing import Annotated, Literal

from fastapi import Request
from pydantic import Field

from coterie.api import bodies
from coterie.api.routes.blobs import BlobView
from coterie.api.routing import Routes
from coterie.api.uploads import open_body
from coterie.features.images.manifest import Layers, Manifest, Variables
from coterie.features.images.service import ImageService, ImagesView
from coterie.formats.request_fields import ShortString
from coterie_protocols.scheduling.images import DIGEST


class ImageLabelBody(bodies.NoBody):
    """A label of `runs-on`."""

    label: ShortString


class ImageBody(ImageLabelBody):
    """An image whose layers have been uploaded. `source` is only shown to people."""

    architecture: Literal["x64", "arm64", "arm", "x86"]
    digest: Annotated[str, Field(pattern=f"^{DIGEST.pattern}$")]
    source: ShortString
    env: Variables
    layers: Layers


def add_image_routes(routes: Routes, images: ImageService) -> None:
    @routes.get("/v1/images", tags=["images"])
    async def list_images() -> ImagesView:
        """Return the labels that have images, and which machines have them ready."""
        return images.describe()

    @routes.post("/v1/images/check", tags=["images"])
    async def check_image_label(body: ImageLabelBody) -> ImagesView:
        """Fail unless this machine may give the label an image."""
        images.check_change(body.label)
        return images.describe()

    @routes.post("/v1/images/layers", streams_body=True, status=201, tags=["images"])
    async def add_image_layer(request: Request) -> BlobView:
        """Store the request body, a gzipped layer of an image, and return its CID."""
        async with open_body(request) as chunks:
            return BlobView(*await images.add_layer(chunks))

    @routes.post("/v1/images", tags=["images"])
    async def set_image(body: ImageBody) -> ImagesView:
        """Give a label an image for one architecture."""
        manifest = Manifest(env=body.env, layers=body.layers)
        return await images.set(body.label, body.architecture, body.digest, body.source, manifest)

    @routes.post("/v1/images/remove", tags=["images"])
    async def remove_image(body: ImageLabelBody) -> ImagesView:
        """Let new jobs with the label use the tools of their machines again."""
        return await images.remove(body.label)
