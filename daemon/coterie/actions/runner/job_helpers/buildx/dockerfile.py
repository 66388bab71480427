"""Adapts a Dockerfile so that Podman's builder, with its cache, produces the image that BuildKit would."""

import re
from typing import Final

from coterie.actions.runner.job_helpers.buildx.instructions import Instruction, format_instructions, parse_instructions
from coterie.actions.runner.job_helpers.buildx.mount_targets import PREFIX
from coterie.actions.runner.job_helpers.buildx.stages import list_stage_names

_LINK_FLAG: Final = re.compile(rb"[ \t]+--link(?:=\w+)?(?!\S)")
"""An optimization, which most versions of Podman reject."""
_MOUNT_TARGET: Final = rb"""--mount=(?!\S*type=ssh)(?:\S*,|["'])?(?:target|dst|destination)="""
"""That of an SSH agent is excluded, because Podman copies it to SSH_AUTH_SOCK."""
_MOUNT_SPELLINGS: Final = (
    (rb"--mount=(?!\S*(?:type=|[$\"']))", b"--mount=type=bind,"),  # Podman 4.3 repeats the previous mount's type
    (rb",required(?![^,\s])", b",required=true"),
    (rb",sharing=private\b", b",sharing=locked"),
    (rb",size=", b",tmpfs-size="),
)


def adapt_dockerfile(content: bytes, target: str, *, has_labels: bool, marks_targets: bool) -> tuple[bytes, str]:
    """Return the Dockerfile to build, and its target stage. For `marks_targets`, see mount_targets.py."""
    instructions = [_adapt_flags(_end_line(item), marks_targets) for item in parse_instructions(content)]
    content, names = format_instructions(instructions), list_stage_names(instructions)
    stage = next((name.decode() for name in names if name.lower() == target.encode().lower()), "")
    # Podman 4 keeps the labels of a cached image, unless the target is the last stage.
    if stage and has_labels and all(item.name != b"ONBUILD" for item in instructions):
        return content + f"\nFROM {stage}\n".encode(), ""
    return content, stage or target


def list_flags(content: bytes) -> list[bytes]:
    """Return each flag with its instruction, such as `COPY --link`."""
    return [b"%b %b" % (item.name, flag) for item in parse_instructions(content) for flag in item.flags.split()]


def _end_line(instruction: Instruction) -> Instruction:
    """Podman continues a line even after an escaped backslash, so an empty string is appended to it."""
    suffix = b'""' if instruction.arguments.endswith(b"\\\\") else b""
    return instruction.rewrite(instruction.flags, instruction.arguments + suffix)


def _adapt_flags(instruction: Instruction, marks_targets: bool) -> Instruction:
    flags = instruction.flags
    if instruction.name in (b"COPY", b"ADD"):
        return instruction.rewrite(_LINK_FLAG.sub(b"", flags), instruction.arguments)
    adapted = re.sub(_MOUNT_TARGET, rb"\g<0>" + PREFIX.encode(), flags) if marks_targets else flags
    for pattern, replacement in _MOUNT_SPELLINGS:
        adapted = re.sub(pattern, replacement, adapted)
    return instruction.rewrite(adapted, instruction.arguments) if instruction.name == b"RUN" else instruction
