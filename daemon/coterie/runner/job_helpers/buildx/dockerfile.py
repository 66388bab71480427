"""Adapts a Dockerfile so that Podman's builder, with its cache, produces the image that BuildKit would."""

import re
from typing import Final

LINK_FLAG: Final = re.compile(rb"^([ \t]*(?:COPY|ADD)(?:[ \t]+--\S+)*?)[ \t]+--link(?:=\w+)?(?=\s)", re.I | re.M)
_FROM_SCRATCH: Final = re.compile(
    rb"^[ \t]*FROM[ \t]+(?:--\S+[ \t]+)*scratch(?:[ \t]+AS[ \t]+\S+)?[ \t\r]*$", re.I | re.M
)
_ONBUILD: Final = re.compile(rb"^[ \t]*ONBUILD\s", re.I | re.M)


def adapt_dockerfile(content: bytes, target: str, *, has_labels: bool, has_platform: bool) -> tuple[bytes, str]:
    """Return the Dockerfile to build, and its target stage."""
    content = LINK_FLAG.sub(rb"\1", content)  # an optimization, which most versions of Podman reject
    if has_platform:  # Podman 4 tells the cached layers of platforms apart only by their base images and arguments
        content = _FROM_SCRATCH.sub(rb"\g<0>\nARG TARGETPLATFORM", content)
    # It also keeps the labels of a cached image, unless the target is the last stage.
    is_stage = re.search(rb"(?im)\sAS[ \t]+%b[ \t\r]*$" % re.escape(target.encode()), content)
    if target and has_labels and is_stage and not _ONBUILD.search(content):
        return content + f"\nFROM {target}\n".encode(), ""
    return content, target
