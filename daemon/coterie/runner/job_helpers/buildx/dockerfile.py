"""Adapts a Dockerfile so that Podman's builder, with its cache, produces the image that BuildKit would."""

import re
from typing import Final

from coterie.runner.job_helpers.buildx.mount_targets import PREFIX

_LINK_FLAG: Final = re.compile(rb"^([ \t]*(?:COPY|ADD)(?:[ \t]+--\S+)*?)[ \t]+--link(?:=\w+)?(?=\s)", re.I | re.M)
_FROM_SCRATCH: Final = re.compile(
    rb"^[ \t]*FROM[ \t]+(?:--\S+[ \t]+)*scratch(?:[ \t]+AS[ \t]+\S+)?[ \t\r]*$", re.I | re.M
)
_ONBUILD: Final = re.compile(rb"^[ \t]*ONBUILD\s", re.I | re.M)
_INSTRUCTION: Final = re.compile(rb"^[ \t]*(\w+)((?:.*\\[ \t\r]*\n(?:[ \t\r]*(?:#.*)?\n)*)*.*)", re.M)
_CONTINUATION: Final = re.compile(rb"\\[ \t\r]*\n(?:[ \t\r]*(?:#.*)?\n)*")
_FLAGS: Final = re.compile(rb"""(?:[ \t]+--(?:[^\s"']|"[^"]*"|'[^']*')+)*""")
MOUNT_TARGET: Final = rb"""--mount=(?!\S*type=ssh)(?:\S*,|["'])?(?:target|dst|destination)="""
"""That of an SSH agent is excluded, because Podman copies it to SSH_AUTH_SOCK."""
_MOUNT_SPELLINGS: Final = (
    (rb"--mount=(?!\S*(?:type=|[$\"']))", b"--mount=type=bind,"),  # Podman 4.3 repeats the previous mount's type
    (rb",required(?![^,\s])", b",required=true"),
    (rb",sharing=private\b", b",sharing=locked"),
    (rb",size=", b",tmpfs-size="),
)


def adapt_dockerfile(
    content: bytes, target: str, *, has_labels: bool, has_platform: bool, marks_targets: bool
) -> tuple[bytes, str]:
    """Return the Dockerfile to build, and its target stage. For `marks_targets`, see mount_targets.py."""
    content = _LINK_FLAG.sub(rb"\1", content)  # an optimization, which most versions of Podman reject
    content = _INSTRUCTION.sub(lambda instruction: _adapt_mounts(instruction, marks_targets), content)
    if has_platform:  # Podman 4 tells the cached layers of platforms apart only by their base images and arguments
        content = _FROM_SCRATCH.sub(rb"\g<0>\nARG TARGETPLATFORM", content)
    # It also keeps the labels of a cached image, unless the target is the last stage.
    is_stage = re.search(rb"(?im)\sAS[ \t]+%b[ \t\r]*$" % re.escape(target.encode()), content)
    if target and has_labels and is_stage and not _ONBUILD.search(content):
        return content + f"\nFROM {target}\n".encode(), ""
    return content, target


def list_flags(content: bytes) -> list[bytes]:
    """Return each flag with its instruction, such as `COPY --link`."""
    instructions = map(_parse, _INSTRUCTION.finditer(content))
    return [b"%b %b" % (name, flag) for name, flags, _ in instructions for flag in flags.split()]


def _parse(instruction: re.Match[bytes]) -> tuple[bytes, bytes, bytes]:
    """Return the name, the flags and the arguments of an instruction."""
    text = _CONTINUATION.sub(b"", instruction[2])
    arguments = _FLAGS.sub(b"", text, count=1)
    return instruction[1].upper(), text.removesuffix(arguments), arguments.strip()


def _adapt_mounts(instruction: re.Match[bytes], marks_targets: bool) -> bytes:
    name, flags, arguments = _parse(instruction)
    adapted = re.sub(MOUNT_TARGET, rb"\g<0>" + PREFIX.encode(), flags) if marks_targets else flags
    for pattern, replacement in _MOUNT_SPELLINGS:
        adapted = re.sub(pattern, replacement, adapted)
    return b"RUN%b %b" % (adapted, arguments) if name == b"RUN" and adapted != flags else instruction[0]
