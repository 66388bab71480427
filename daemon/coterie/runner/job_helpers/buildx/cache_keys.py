"""Keeps Podman from reusing an image that was built with other arguments or for another platform.

Except for RUN, Podman compares instructions without expanding them, so `ENV A=$B` matches for every value of B. Such an
instruction therefore gets an undefined variable, which expands to nothing, and whose name is a hash of the values.
"""

import hashlib
import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from coterie.runner.containers.image_names import CACHE_KEY_PREFIX, UNEXPANDED_INSTRUCTIONS
from coterie.runner.job_helpers.buildx.instructions import WORD, Instruction, parse_instructions
from coterie.runner.job_helpers.buildx.stages import describe_platforms

_VARIABLE: Final = re.compile(rb"\$\{?(\w+)")
_KEY: Final = re.compile(re.escape(CACHE_KEY_PREFIX.encode()) + rb"[0-9a-f]+\}")


def add_cache_keys(
    instructions: Iterable[Instruction], build_args: Mapping[bytes, bytes], platform: str
) -> Iterator[Instruction]:
    """A key covers all earlier declarations of an argument, in any stage, and no argument that is not used."""
    keys = {**describe_platforms(platform), **build_args}
    for item in instructions:
        if item.name == b"ARG":
            for word in WORD.findall(item.arguments):
                name = word.partition(b"=")[0]
                keys[name] = _format_key(word, keys.get(name), *map(keys.get, _VARIABLE.findall(word)))
        used = [keys[name] for name in _VARIABLE.findall(item.arguments + item.heredocs) if name in keys]
        yield _append(item, _format_key(*used)) if used and item.name.decode() in UNEXPANDED_INSTRUCTIONS else item
        # Only a base image tells platforms apart. BuildKit starts an empty image with this directory too.
        if item.name == b"FROM" and item.arguments.split()[:1] == [b"scratch"] and (platform or item.flags):
            key = _format_key(platform.encode(), item.flags, *map(keys.get, _VARIABLE.findall(item.flags)))
            yield from parse_instructions(b"WORKDIR /" + key)


def remove_cache_keys(output: bytes) -> bytes:
    """Make Podman's output show instructions as the user wrote them."""
    return _KEY.sub(b"", output)


def _format_key(*values: bytes | None) -> bytes:
    return f"{CACHE_KEY_PREFIX}{hashlib.sha256(repr(values).encode()).hexdigest()[:16]}}}".encode()


def _append(instruction: Instruction, key: bytes) -> Instruction:
    """Extend the last word, which is all that Podman records of COPY, before a character that would escape the key."""
    text = instruction.arguments
    is_list = text.startswith(b"[") and text.endswith(b"]") and b'"' in text
    start = (text.rpartition(b'"')[0] if is_list else text).rstrip(b"\\`$")
    return instruction.rewrite(instruction.flags, start + key + text.removeprefix(start))
