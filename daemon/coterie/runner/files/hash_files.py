"""`hashFiles('**/package-lock.json')`: SHA-256 over the SHA-256 digests of the files, in the order of @actions/glob.

Source: actions/runner, src/Misc/expressionFunc/hashFiles.
"""

import hashlib
import os
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

import trio

from coterie.sandbox.untrusted_files import FILE_SYSTEM_ROOT, open_guarded
from coterie.sandbox.workspace import Workspace
from coterie_protocols.workflow.expressions import ExpressionError, to_text
from coterie_protocols.workflow.model import Json

FILES_MAX = 200_000
HASHES_MAX = 50
_CHUNK_BYTES = 1024 * 1024
_FOLLOW = "--follow-symbolic-links"
T = TypeVar("T")


class NotHashed(ExpressionError):
    """An expression needs a hash that has not been computed, in a context that cannot wait for it."""

    def __init__(self, patterns: tuple[str, ...]) -> None:
        super().__init__("evaluation", "hashFiles is not available here")
        self.patterns = patterns


class FileHashes:
    """Provides `hashFiles` to the synchronous expression evaluator, although hashing is slow.

    An expression that needs an uncached hash is aborted with an exception, the hash is computed in a thread, and the
    expression is evaluated again. This is safe because evaluation has no side effects.
    """

    def __init__(self, workspace: Workspace) -> None:
        self._workspace = workspace
        self._cache: dict[tuple[str, ...], str] = {}

    def get_hash(self, *patterns: Json) -> str:
        """Implement `hashFiles`. Raise NotHashed if the hash has not been computed yet."""
        key = tuple(map(to_text, patterns))
        if key not in self._cache:
            raise NotHashed(key)
        return self._cache[key]

    async def evaluate(self, read: Callable[[], T]) -> T:
        """Call `read`, computing the hashes that it needs.

        The cache is cleared first, because files may have changed.
        """
        self._cache.clear()
        for _ in range(HASHES_MAX):
            try:
                return read()
            except NotHashed as missing:
                self._cache[missing.patterns] = await trio.to_thread.run_sync(self._hash, missing.patterns)
        raise ExpressionError("evaluation", f"more than {HASHES_MAX} calls of hashFiles in one step")

    def _hash(self, patterns: tuple[str, ...]) -> str:
        lines = tuple(self._workspace.to_host(line.strip()) for pattern in patterns for line in pattern.split("\n"))
        return hash_files(self._workspace.source, lines, trio.from_thread.check_cancelled)


def hash_files(workspace: Path, arguments: tuple[str, ...], checkpoint: Callable[[], None]) -> str:
    """Return the hex digest of the matching files under `workspace`, or "" if none match.

    This call blocks. `checkpoint` is called periodically and may raise to abort. Raise ExpressionError on failure.
    """
    from coterie.runner.files.file_patterns import BadFilePattern, FilePatterns  # lazy: most jobs hash no files

    follow = bool(arguments) and arguments[0].lower() == _FOLLOW
    root = str(workspace)
    total, count = hashlib.sha256(), 0
    try:
        patterns = FilePatterns("\n".join(arguments[follow:]), root, str(workspace.parent / "home"))
        for match in patterns.find(follow=follow, within=root):
            if match.is_directory or os.path.isdir(match.path):
                continue
            digest = _hash_file(Path(match.path), checkpoint)
            if digest is None:
                continue
            count += 1
            if count > FILES_MAX:
                raise ExpressionError("evaluation", f"hashFiles: more than {FILES_MAX} files")
            total.update(digest)
    except (OSError, BadFilePattern) as error:
        raise ExpressionError("evaluation", f"hashFiles: {error}") from None
    return total.hexdigest() if count else ""


def _hash_file(path: Path, checkpoint: Callable[[], None]) -> bytes | None:
    """Return the digest of a file, or None if it is not a regular file. Raise OSError for a broken symlink."""
    digest = hashlib.sha256()
    file = open_guarded(path, FILE_SYSTEM_ROOT)
    if file is None:
        path.stat()
        return None
    with file:
        while chunk := file.read(_CHUNK_BYTES):
            checkpoint()
            digest.update(chunk)
    return digest.digest()
