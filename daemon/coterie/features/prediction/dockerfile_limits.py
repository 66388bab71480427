"""Finds the instructions of a Dockerfile that Podman rejects, or builds differently from BuildKit."""

import re
from collections.abc import Iterator
from typing import Final

from coterie.actions.runner.containers.podman_limits import CONFIRMED_BUILD_LIMITS, NO_HEREDOCS
from coterie.actions.runner.job_helpers.buildx.instructions import parse_instructions
from coterie.app.local.obstacle import Obstacle

_SYMBOLIC_MODE: Final = re.compile(rb"""--chmod=["']?[ugoa]*[-+=]""")
_WRITABLE_MOUNT: Final = re.compile(rb" --mount=(?!\S*type=(?:cache|tmpfs))\S*,(?:rw|readwrite)(?:=true)?(?![^,\s])")
_MODIFIER: Final = re.compile(rb"(?<!\\)\$\{\w+(?:[-+?#%/]|:\?)")
_EXPANDING: Final = (b"ADD", b"ARG", b"COPY", b"ENV", b"EXPOSE", b"FROM", b"LABEL", b"USER", b"VOLUME", b"WORKDIR")


def find_dockerfile_limits(content: bytes, version: tuple[int, ...]) -> Iterator[Obstacle]:
    """`version` is Podman's, or empty if Podman does not work."""
    if not version:
        return
    instructions, is_untested = parse_instructions(content), not CONFIRMED_BUILD_LIMITS.affects(version)
    if NO_HEREDOCS.affects(version) and any(item.heredocs for item in instructions):
        problem = "a Dockerfile has here-documents, which this Podman lacks"
        yield Obstacle("tool", problem, f"install {NO_HEREDOCS.requirement}")
    if any(_SYMBOLIC_MODE.search(item.flags) for item in instructions):
        problem = "a Dockerfile has a symbolic --chmod, which this Podman lacks"
        yield Obstacle("tool", problem, "use an octal mode, such as --chmod=755", is_untested)
    if any(
        _MODIFIER.search(re.sub(rb"'[^']*'", b"", item.arguments)) for item in instructions if item.name in _EXPANDING
    ):
        problem = "a Dockerfile has a variable modifier that this Podman lacks"
        yield Obstacle("tool", problem, "outside RUN, use only ${NAME:-word} and ${NAME:+word}", is_untested)
    if not is_untested and any(_WRITABLE_MOUNT.search(item.flags) for item in instructions):
        problem = "this Podman keeps what RUN writes to a bind mount"
        yield Obstacle("tool", problem, "use COPY instead of a writable mount", is_conditional=True)
