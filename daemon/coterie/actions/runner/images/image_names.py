"""The rules for the names and cache keys of images. Job helpers use them, so this module imports nothing slow."""

import re
from typing import Final

HUB: Final = "docker.io"
UNEXPANDED_INSTRUCTIONS: Final = ("ADD", "COPY", "ENV", "EXPOSE", "LABEL", "STOPSIGNAL", "USER", "VOLUME", "WORKDIR")
"""Podman's cache ignores the values of the build arguments in these. See job_helpers/buildx/cache_keys.py."""
CACHE_KEY_PREFIX: Final = "${_key_"
_OFFICIAL: Final = f"{HUB}/library/"
_LOOPBACK: Final = re.compile(r"(localhost|127(\.(25[0-5]|2[0-4]\d|1\d\d|[1-9]?\d)){3})(:\d+)?/", re.ASCII)
_IMAGE_ID: Final = re.compile(r"(sha256:)?[0-9a-f]{12,64}")
_REFERENCE: Final = r"([\w.-]+(:\d+)?/)?\w[\w.-]*(/\w[\w.-]*)*(:\w[\w.-]{0,127})?(@sha256:[0-9a-f]{64})?"
IMAGE_NAME_HINT: Final = "use [REGISTRY/]NAME[:TAG], with NAME in lower case"


def is_valid_image_name(image: str) -> bool:
    """Return whether engines accept a name, and do not read it as an option or a file."""
    path = qualify_image_name(image).partition("/")[2].partition(":")[0]
    return bool(re.fullmatch(_REFERENCE, image, re.ASCII)) and not image.startswith("-") and path == path.lower()


def qualify_image_name(image: str) -> str:
    """Return the image name with its registry, which defaults to Docker Hub."""
    registry, slash, path = image.partition("/")
    if not (slash and (registry == "localhost" or "." in registry or ":" in registry)):
        registry, path = HUB, image
    return _OFFICIAL + path if registry == HUB and "/" not in path else f"{registry}/{path}"


def normalize_image_name(image: str) -> str:
    """Return the image name with its registry, and with a tag or a digest."""
    name = qualify_image_name(image)
    return name if ":" in name.rpartition("/")[2] else f"{name}:latest"


def is_official_image(image: str) -> bool:
    """Return whether this is a Docker Official Image, which no workflow can publish."""
    return qualify_image_name(image).rpartition("/")[0] + "/" == _OFFICIAL


def has_loopback_registry(image: str) -> bool:
    """Return whether Docker would accept plain HTTP, or any certificate, from the image's registry."""
    return _LOOPBACK.match(image) is not None


def list_exact_names(image: str, *, is_podman: bool) -> list[str]:
    """Return the names under which an engine may have an image, in order.

    None is a short name, because Podman matches `postgres` with that name in any registry and of any owner.
    """
    if _IMAGE_ID.fullmatch(image):
        return [image]
    name = qualify_image_name(image)
    is_short = name.startswith(f"{HUB}/") and not image.startswith(f"{HUB}/")
    return [f"localhost/{image}", name] if is_podman and is_short else [name]  # Podman's name for a local build
