"""Starts the provider of this machine's images, and adds the routes."""

from coterie.features.host import FeatureHost
from coterie.features.images.provider import ImageProvider
from coterie.features.images.routes import add_image_routes
from coterie.features.images.service import ImageService


def install(host: FeatureHost) -> None:
    provider = ImageProvider(host.node, host.blobs, host.blob_fetcher, host.jobs)
    host.extensions.tasks.append(provider.run)
    service = ImageService(
        host.node, host.blobs, provider.problems, host.settings.data_dir, host.settings.blob_bytes_max
    )
    add_image_routes(host.extensions.routes, service)
