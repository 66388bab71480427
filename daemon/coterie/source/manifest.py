"""Manifests list the files of a source tree by content, so that two machines can find out which files differ.

A manifest maps each path to its *version*: the file's Git mode and blob ID. In a Git work tree, the index provides the
IDs of unchanged files, so only changed files are read.
"""

import hashlib
import os
import stat
import zlib
from collections.abc import Iterator, Mapping
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from coterie.source.git.git_command import query_git
from coterie.source.outgoing import Outgoing
from coterie.source.work_tree import FILES_MAX, WorkTree, WorkTreeRecorder, query_work_tree
from coterie_protocols.errors import BadMessage

Manifest = Mapping[str, str]
DELETED: Final = "deleted"
"""The version of a deleted file in a manifest of changes."""
ABSENT_MODULE: Final = "submodule"
"""The version of a submodule that is not checked out."""
MANIFEST_BYTES_MAX: Final = 64 * 1024 * 1024


def build_manifest(root: Path) -> dict[str, str]:
    """Return the manifest of the files that a run would take from `root`. Raise UserError on failure."""
    is_top_level = query_git(root, "rev-parse", "--is-inside-work-tree", "--show-prefix").strip() == "true"
    commit = query_git(root, "rev-parse", "--verify", "--quiet", "HEAD^{commit}") if is_top_level else ""
    if not commit:
        outgoing = Outgoing(root)
        names = outgoing.withhold_credentials(outgoing.sources)
        return {name: version for name in names if (version := _hash_file(f"{root}/{name}"))}
    with TemporaryDirectory(prefix="coterie-manifest-") as staging_dir:
        recorder = WorkTreeRecorder(Path(staging_dir))
        return dict(_list_versions(recorder.record(root, commit), recorder.environment, ""))


def _list_versions(tree: WorkTree, environment: Mapping[str, str], prefix: str) -> Iterator[tuple[str, str]]:
    modules = {module.directory: module for module in tree.modules.values()}
    for entry in query_work_tree(tree.directory, environment, "ls-tree", "-r", "-z", tree.files).split("\0")[:-1]:
        metadata, _, name = entry.partition("\t")
        if " blob " in metadata:
            yield prefix + name, metadata.replace(" blob ", ":")
        elif (module := modules.get(tree.directory / name)) is not None:
            yield from _list_versions(module, environment, f"{prefix}{name}/")
        else:
            yield prefix + name, ABSENT_MODULE


def _hash_file(path: str) -> str:
    """Return the version that Git would give a file, or an empty string if the file cannot be part of a source tree."""
    try:
        status = os.lstat(path)
        digest = hashlib.sha1(b"blob %d\0" % status.st_size, usedforsecurity=False)
        if stat.S_ISLNK(status.st_mode):
            digest.update(os.fsencode(os.readlink(path)))
            return f"120000:{digest.hexdigest()}"
        if not stat.S_ISREG(status.st_mode):
            return ""
        with open(path, "rb", buffering=0) as file:
            while chunk := file.read(64 * 1024):
                digest.update(chunk)
    except (FileNotFoundError, PermissionError):
        return ""
    return f"{'100755' if status.st_mode & stat.S_IXUSR else '100644'}:{digest.hexdigest()}"


def compare_manifests(old: Manifest, new: Manifest) -> dict[str, str]:
    """Return the changes that turn `old` into `new`, ignoring the submodules that either side has not checked out."""
    absent = tuple(f"{name}/" for side in (old, new) for name, version in side.items() if version == ABSENT_MODULE)
    changes = dict.fromkeys(old.keys() - new.keys(), DELETED)
    changes |= {name: version for name, version in new.items() if old.get(name) != version}
    return {name: changes[name] for name in sorted(changes) if not f"{name}/".startswith(absent)}


def encode_manifest(manifest: Manifest) -> bytes:
    return zlib.compress(os.fsencode("".join(f"{version} {name}\0" for name, version in manifest.items())), 1)


def decode_manifest_untrusted(data: bytes) -> dict[str, str]:
    """Decode a manifest. Raise BadMessage if it is invalid. Its paths are not validated."""
    decompressor = zlib.decompressobj()
    try:
        text = decompressor.decompress(data, MANIFEST_BYTES_MAX)
    except zlib.error as error:
        raise BadMessage(f"invalid manifest: {error}") from None
    if not decompressor.eof or text.count(b"\0") > 2 * FILES_MAX:
        raise BadMessage("the manifest is truncated or too large")
    entries = (entry.partition(" ") for entry in os.fsdecode(text).split("\0")[:-1])
    return {name: version for version, _, name in entries}
