"""Keeps Podman from reusing an image that was built with other arguments or files, or for another platform.

Except for RUN, Podman compares instructions without expanding them, so `ENV A=$B` matches for every value of B. Such an
instruction therefore gets an undefined variable, which expands to nothing, and whose name is a hash of the values.
"""

import hashlib
import os
import re
import stat
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final
from uuid import uuid4

from coterie.actions.runner.images.image_names import CACHE_KEY_PREFIX, UNEXPANDED_INSTRUCTIONS
from coterie.actions.runner.job_helpers.buildx.instructions import WORD, Instruction, parse_instructions
from coterie.actions.runner.job_helpers.buildx.optional_sources import is_ignored, parse_ignore_rules
from coterie.actions.runner.job_helpers.buildx.stages import describe_platforms

_BIND_MOUNT: Final = re.compile(rb"--mount=(?!\S*type=(?:cache|secret|ssh|tmpfs))\S+")
_PLAIN_SOURCE: Final = re.compile(rb"[=,](?:source|src)=([\w./-]+)(?:,|$)")
_TARGET: Final = re.compile(rb"\b(?:target|dst|destination)=")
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


def add_mount_keys(instructions: Iterable[Instruction], context: str, ignored: str) -> Iterator[Instruction]:
    """Give each bind mount a key for its files. Those of a stage or an image are unknown, so their key is unique."""
    root, rules = os.path.realpath(context), parse_ignore_rules(ignored)

    def add_key(mount: re.Match[bytes]) -> bytes:
        source = _PLAIN_SOURCE.search(mount[0])
        path = os.path.normpath(f"{root}/{source[1].decode()}") if source else root
        is_direct = os.path.exists(path) and os.path.realpath(path) == path and path.startswith(f"{root}/")
        files = uuid4().bytes if b"from=" in mount[0] else _hash_tree(path if is_direct else root, root, rules)
        return _TARGET.sub(lambda target: target[0] + _format_key(files), mount[0], count=1)

    return (item.rewrite(_BIND_MOUNT.sub(add_key, item.flags), item.arguments) for item in instructions)


def _hash_tree(start: str, context: str, rules: Sequence[str]) -> bytes:
    digest, pending = hashlib.sha256(), [start]
    while pending:
        path = pending.pop()
        name, mode, content = os.path.relpath(path, context), os.lstat(path).st_mode, ""
        if path != start and is_ignored(name, stat.S_ISDIR(mode), rules):
            continue
        if stat.S_ISDIR(mode):
            pending += sorted(os.path.join(path, entry) for entry in os.listdir(path))
        elif stat.S_ISLNK(mode):
            content = os.readlink(path)
        elif stat.S_ISREG(mode):
            with open(path, "rb") as file:
                content = hashlib.file_digest(file, "sha256").hexdigest()
        digest.update(repr((name, mode, content)).encode())
    return digest.digest()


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
