"""Adapts a Dockerfile so that Podman's builder, with its cache, produces the image that BuildKit would."""

import posixpath
import re
from typing import Final

_LINK_FLAG: Final = re.compile(rb"^([ \t]*(?:COPY|ADD)(?:[ \t]+--\S+)*?)[ \t]+--link(?:=\w+)?(?=\s)", re.I | re.M)
_FROM_SCRATCH: Final = re.compile(
    rb"^[ \t]*FROM[ \t]+(?:--\S+[ \t]+)*scratch(?:[ \t]+AS[ \t]+\S+)?[ \t\r]*$", re.I | re.M
)
_ONBUILD: Final = re.compile(rb"^[ \t]*ONBUILD\s", re.I | re.M)
_INSTRUCTION: Final = re.compile(rb"^[ \t]*(\w+)((?:.*\\[ \t\r]*\n(?:[ \t\r]*(?:#.*)?\n)*)*.*)", re.M)
_CONTINUATION: Final = re.compile(rb"\\[ \t\r]*\n(?:[ \t\r]*(?:#.*)?\n)*")
_FLAGS: Final = re.compile(rb"""(?:[ \t]+--(?:[^\s"']|"[^"]*"|'[^']*')+)*""")
_VARIABLE: Final = re.compile(rb"\$\{?(\w+)")
_ASSIGNED: Final = re.compile(rb"^\w+|\b\w+(?==)")
RELATIVE_TARGET: Final = re.compile(rb"""[=,](?:target|dst|destination)=["']?(?=[^/$"'\s])""")
_MOUNT_SPELLINGS: Final = (
    (rb"--mount=(?!\S*(?:type=|[$\"']))", b"--mount=type=bind,"),  # Podman 4.3 repeats the previous mount's type
    (rb",required(?![^,\s])", b",required=true"),
    (rb",sharing=private\b", b",sharing=locked"),
    (rb",size=", b",tmpfs-size="),
)


def adapt_dockerfile(content: bytes, target: str, *, has_labels: bool, has_platform: bool) -> tuple[bytes, str]:
    """Return the Dockerfile to build, and its target stage."""
    content = _LINK_FLAG.sub(rb"\1", content)  # an optimization, which most versions of Podman reject
    content = _adapt_mounts(content)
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


def _adapt_mounts(content: bytes) -> bytes:
    """Write the mounts of RUN as Podman 4.3 needs them, with absolute targets."""
    directory = _WorkingDirectory()

    def adapt(instruction: re.Match[bytes]) -> bytes:
        name, flags, arguments = _parse(instruction)
        directory.follow(name, arguments)
        adapted = flags
        for pattern, replacement in _MOUNT_SPELLINGS:
            adapted = re.sub(pattern, replacement, adapted)
        if directory.path:
            adapted = RELATIVE_TARGET.sub(lambda key: key[0] + posixpath.join(directory.path, b""), adapted)
        return b"RUN%b %b" % (adapted, arguments) if name == b"RUN" and adapted != flags else instruction[0]

    return _INSTRUCTION.sub(adapt, content)


class _WorkingDirectory:
    """Follows WORKDIR through a Dockerfile. `path` is empty if unknown, and can have variables for Podman to expand."""

    def __init__(self) -> None:
        self.path = b""
        self._stage = b""
        self._stage_paths = {b"scratch": b"/"}
        self._env_names: set[bytes] = set()

    def follow(self, name: bytes, arguments: bytes) -> None:
        variables = set(_VARIABLE.findall(self.path))
        if name == b"FROM" and (words := arguments.lower().split()):
            if variables <= self._env_names:  # an ARG ends with its stage
                self._stage_paths[self._stage] = self.path
            self.path, self._stage = self._stage_paths.get(words[0], b""), b"".join(words[2:])
        elif name in (b"ENV", b"ARG"):
            assigned = set(_ASSIGNED.findall(arguments))
            if name == b"ENV":
                self._env_names |= assigned
            if assigned & variables:
                self.path = b""
        elif name == b"WORKDIR":
            self.path = self._resolve(arguments.strip(b'"'))

    def _resolve(self, path: bytes) -> bytes:
        if re.search(rb"""[\s,="'\\]""", path):  # it would need quoting in a flag
            return b""
        if path.startswith(b"$"):  # the value may be relative
            return path if self.path in (b"", b"/") else b""
        return posixpath.join(self.path, path) if self.path or path.startswith(b"/") else b""
