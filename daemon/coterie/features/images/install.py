"""Starts the provider of this machine's images, and adds the routes."""

from functools import partial

from coterie.cluster.diagnosis.images import explain_unused_image
from coterie.features.host import FeatureHost
from coterie.features.images.provider import ImageProvider
from coterie.features.images.routes import add_image_routes
from coterie.features.images.service import ImageService


def install(host: FeatureHost) -> None:
    provider = ImageProvider(host.node, host.blobs, host.blob_fetcher, host.jobs)
    host.extensions.tasks.append(provider.run)
    host.jobs.job_images.explain_unused = partial(explain_unused_image, host.node)
    service = ImageService(
        host.node,
        host.blobs,
        provider.problems,
        provider.try_image,
        host.settings.blob_bytes_max,
    )
    add_image_routes(host.extensions.routes, service)
