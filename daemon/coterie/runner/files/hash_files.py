"""`hashFiles('**/package-lock.json')`: SHA-256 over the SHA-256 digests of the files, in the order of @actions/glob.

Source: actions/runner, src/Misc/expressionFunc/hashFiles.
"""

import hashlib
import os
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

import trio

from coterie.runner.files.file_patterns import BadFilePattern, FilePatterns
from coterie.sandbox.untrusted_files import EVERYWHERE, open_guarded
from coterie_protocols.workflow.expressions import ExpressionError, to_text
from coterie_protocols.workflow.model import Json

FILES_MAX = 200_000
HASHES_MAX = 50
_CHUNK_BYTES = 1024 * 1024
_FOLLOW = "--follow-symbolic-links"
T = TypeVar("T")


class NotHashed(ExpressionError):
    """An expression wants a hash that has not been computed, in a place where nobody can wait for it."""

    def __init__(self, patterns: tuple[str, ...]) -> None:
        super().__init__("evaluation", "hashFiles is not available here")
        self.patterns = patterns


class FileHashes:
    """`hashFiles` for expressions, which are evaluated at once, although hashing takes its time.

    An expression that wants an unknown hash is left by an exception, the hash is computed in a thread, and the
    expression is evaluated again: evaluation has no effects, so that nobody can tell.
    """

    def __init__(self, workspace: Path) -> None:
        self._workspace = workspace
        self._known: dict[tuple[str, ...], str] = {}

    def function(self, *patterns: Json) -> str:
        """Answers `hashFiles` in an expression. Raises NotHashed."""
        key = tuple(map(to_text, patterns))
        if key not in self._known:
            raise NotHashed(key)
        return self._known[key]

    async def evaluated(self, read: Callable[[], T]) -> T:
        """Evaluates `read` once all hashes that it asks for are known. They are forgotten before: files change."""
        self._known.clear()
        for _ in range(HASHES_MAX):
            try:
                return read()
            except NotHashed as wanted:
                self._known[wanted.patterns] = await trio.to_thread.run_sync(self._hash, wanted.patterns)
        raise ExpressionError("evaluation", f"more than {HASHES_MAX} calls of hashFiles in one step")

    def _hash(self, patterns: tuple[str, ...]) -> str:
        return hash_files(self._workspace, patterns, trio.from_thread.check_cancelled)


def hash_files(workspace: Path, arguments: tuple[str, ...], checkpoint: Callable[[], None]) -> str:
    """The hash of the files below `workspace` that the patterns match, as hex; empty where none does.

    Blocks as long as reading takes; `checkpoint` is called now and then, and may raise to stop.
    Raises ExpressionError.
    """
    follow = bool(arguments) and arguments[0].lower() == _FOLLOW
    inside = str(workspace)
    total, count = hashlib.sha256(), 0
    try:
        patterns = FilePatterns("\n".join(arguments[follow:]), inside, str(workspace.parent / "home"))
        for found in patterns.find(follow=follow, within=inside):
            if found.is_folder or os.path.isdir(found.path):
                continue
            digest = _digest(Path(found.path), checkpoint)
            if digest is None:
                continue
            count += 1
            if count > FILES_MAX:
                raise ExpressionError("evaluation", f"hashFiles: more than {FILES_MAX} files")
            total.update(digest)
    except (OSError, BadFilePattern) as error:
        raise ExpressionError("evaluation", f"hashFiles: {error}") from None
    return total.hexdigest() if count else ""


def _digest(path: Path, checkpoint: Callable[[], None]) -> bytes | None:
    """The digest of a file; None of what is no plain one. Raises OSError where a link leads nowhere."""
    digest = hashlib.sha256()
    file = open_guarded(path, EVERYWHERE)
    if file is None:
        path.stat()
        return None
    with file:
        while chunk := file.read(_CHUNK_BYTES):
            checkpoint()
            digest.update(chunk)
    return digest.digest()
