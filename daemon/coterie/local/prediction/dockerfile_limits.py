"""Finds the instructions of a Dockerfile that Podman rejects, or builds differently from BuildKit."""

import re
from collections.abc import Iterator, Sequence
from typing import Final

from coterie.local.prediction.obstacle import Obstacle
from coterie.runner.job_helpers.buildx.dockerfile import MOUNT_TARGET
from coterie.runner.job_helpers.buildx.instructions import Instruction, parse_instructions
from coterie.runner.job_helpers.buildx.mount_targets import FIXED_PODMAN
from coterie.runner.job_helpers.buildx.optional_sources import remove_empty_sources
from coterie.runner.job_helpers.buildx.stages import (
    inherit_arguments,
    list_mounted_stages,
    list_names,
    list_stage_names,
    resolve_stages,
    split_stages,
)

BUILD_FIRST: Final = "build the image with `docker build` first, under the name in the service's `image`"
COMPARED_BYTES_MAX: Final = 16 * 1024
"""Only this much of a Dockerfile is compared with itself, which takes quadratic time."""
_HEREDOC_PODMAN: Final = (4, 8)
_UNTESTED_PODMAN: Final = (4, 4)
"""From this version on, a limit without a known fix is reported only as possible."""
_SYMBOLIC_MODE: Final = re.compile(rb"""--chmod=["']?[ugoa]*[-+=]""")
_MODIFIER: Final = re.compile(rb"(?<!\\)\$\{\w+(?:[-+?#%/]|:\?)")
_DEEP_WILDCARD: Final = re.compile(rb"[*?[][^\s*?[/]*/")
"""Such a pattern is not expanded, because it can lead through any number of directories."""
_EXPANDING: Final = (b"ADD", b"ARG", b"COPY", b"ENV", b"EXPOSE", b"FROM", b"LABEL", b"USER", b"VOLUME", b"WORKDIR")
_SYSTEM_DIRECTORY: Final = re.compile(rb"/(?:home|root|tmp|usr/local|var/(?:cache|log|tmp))")


def find_dockerfile_limits(content: bytes, version: tuple[int, ...], *, is_compose: bool) -> Iterator[Obstacle]:
    """`version` is Podman's, or empty if Podman does not work."""
    if not version:
        return
    instructions, is_untested = parse_instructions(content), version >= _UNTESTED_PODMAN
    if version < _HEREDOC_PODMAN and any(item.heredocs for item in instructions):
        yield Obstacle(
            "tool", "a Dockerfile has here-documents, which this Podman lacks", "install Podman 4.8 or later"
        )
    if any(_SYMBOLIC_MODE.search(item.flags) for item in instructions):
        problem = "a Dockerfile has a symbolic --chmod, which this Podman lacks"
        yield Obstacle("tool", problem, "use an octal mode, such as --chmod=755", is_untested)
    if any(
        _MODIFIER.search(re.sub(rb"'[^']*'", b"", item.arguments)) for item in instructions if item.name in _EXPANDING
    ):
        problem = "a Dockerfile has a variable modifier that this Podman lacks"
        yield Obstacle("tool", problem, "outside RUN, use only ${NAME:-word} and ${NAME:+word}", is_untested)
    if is_compose:
        for loss in dict.fromkeys(_list_losses(parse_instructions(content[:COMPARED_BYTES_MAX]), version)):
            yield Obstacle("tool", f"a Compose build with this Podman loses {loss}", BUILD_FIRST, is_conditional=True)


def find_empty_copies(dockerfile: str, context: str, ignored: str, version: tuple[int, ...]) -> Iterator[Obstacle]:
    """Report a COPY without files in a Compose build. `ignored` is the text of .dockerignore."""
    instructions = parse_instructions(dockerfile.encode(errors="replace")[:COMPARED_BYTES_MAX])
    shallow = [item for item in instructions if not _DEEP_WILDCARD.search(item.arguments)]
    remaining = remove_empty_sources(shallow, context, ignored[:COMPARED_BYTES_MAX])
    if () < version < _UNTESTED_PODMAN and len(list(remaining)) < len(shallow):
        problem = "a Compose build with this Podman fails if the wildcards of a COPY select no file"
        yield Obstacle("tool", problem, BUILD_FIRST, is_conditional=True)  # an earlier step may create the files


def _list_losses(instructions: Sequence[Instruction], version: tuple[int, ...]) -> Iterator[str]:
    """Yield what goes wrong because Compose sends Podman a Dockerfile that Coterie has not adapted."""
    resolved = list(resolve_stages(instructions, {}, ""))
    names = list_stage_names(resolved)
    for item, adapted in zip(instructions, resolved, strict=True):
        if (
            version < _UNTESTED_PODMAN
            and item != adapted
            and (item.name != b"FROM" or adapted.arguments.split()[0] in names)
        ):
            yield "a stage that is named by a variable or in another case"
    for stage, extended in zip(split_stages(resolved), split_stages(list(inherit_arguments(resolved))), strict=True):
        used = {name for item in stage[1:] for name in re.findall(rb"\$\{?(\w+)", item.arguments)}
        if version < _UNTESTED_PODMAN and used & (_find_arguments(extended) - _find_arguments(stage)):
            yield "an ARG of a parent stage"
        volumes = set[bytes]()
        for item in stage:
            if item.name == b"VOLUME":
                volumes.update(re.findall(rb"[/$][\w./{}-]+", item.arguments))
            elif item.name == b"RUN" and version < (5,) and any(_mentions(item, path) for path in volumes):
                yield "what RUN writes to a VOLUME"
    if version < _UNTESTED_PODMAN and list_mounted_stages(resolved):
        yield "the last layer of a cached stage that RUN mounts"
    if version < FIXED_PODMAN and _needs_mount_target(instructions):
        yield "the image's files at the target of a RUN mount"


def _find_arguments(stage: Sequence[Instruction]) -> set[bytes]:
    return {name for item in stage if item.name == b"ARG" for name in list_names(item)}


def _needs_mount_target(instructions: Sequence[Instruction]) -> bool:
    """The image is not known, so a target counts if all images have it, or an instruction uses it without the mount."""
    users = [item for item in instructions if item.name in (b"RUN", b"COPY", b"ADD", b"WORKDIR")]
    targets = {path.rstrip(b"/") for item in users for path in re.findall(MOUNT_TARGET + rb"([/$][^\s,]+)", item.flags)}
    return any(
        _SYSTEM_DIRECTORY.fullmatch(path) or any(path not in item.flags and _mentions(item, path) for item in users)
        for path in targets
    )


def _mentions(instruction: Instruction, path: bytes) -> bool:
    is_in_text = (path := path.rstrip(b"/")) in instruction.arguments
    return is_in_text and bool(re.search(rb"(?<![\w.-])%b(?![\w.-])" % re.escape(path), instruction.arguments))
