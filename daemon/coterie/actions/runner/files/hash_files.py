"""`hashFiles('**/package-lock.json')`. A job helper reads the files, because symlinks may lead out of the sandbox."""

import re
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Final, TypeVar

from coterie.actions.runner.built_in.action import ActionFailed
from coterie.actions.runner.built_in.helper_process import call_helper
from coterie.actions.runner.jobs.job_trace import JobTrace
from coterie.sandbox.isolation.job_processes import JobProcesses, LimitExceeded
from coterie.sandbox.output_reader import OutputListener
from coterie.sandbox.workspace import Workspace
from coterie_protocols.workflow.expressions import ExpressionError, to_text
from coterie_protocols.workflow.model import Json

HASHES_MAX = 50
_DIGEST: Final = re.compile("(?:[0-9a-f]{64})?")
T = TypeVar("T")


class NotHashed(ExpressionError):
    """An expression needs a hash that has not been computed, in a context that cannot wait for it."""

    def __init__(self, patterns: tuple[str, ...]) -> None:
        super().__init__("evaluation", "hashFiles is not available here")
        self.patterns = patterns


class FileHashes:
    """Provides `hashFiles` to the synchronous expression evaluator, although hashing is slow.

    An expression that needs an uncached hash is aborted with an exception, the hash is computed, and the
    expression is evaluated again. This is safe because evaluation has no side effects.
    """

    def __init__(self, processes: JobProcesses, workspace: Workspace, trace: JobTrace) -> None:
        self._hash_files = partial(hash_files, processes, workspace, trace)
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
                self._cache[missing.patterns] = await self._hash_files(missing.patterns)
        raise ExpressionError("evaluation", f"more than {HASHES_MAX} calls of hashFiles in one step")


async def hash_files(processes: JobProcesses, workspace: Workspace, trace: JobTrace, patterns: Sequence[str]) -> str:
    """Return the hex digest of the matching files in the workspace, or "" if none match. Raise ExpressionError."""
    request: dict[str, Json] = {
        "workspace": str(workspace.job_source),
        "home": str(workspace.to_job(workspace.home)),
        "arguments": [line.strip() for pattern in patterns for line in pattern.split("\n")],
    }
    try:
        # A step may have deleted the workspace.
        response = await call_helper(
            processes, "files.hashing.run", request, {}, Path("/"), OutputListener(lambda _: None)
        )
    except (ActionFailed, LimitExceeded) as error:
        raise ExpressionError("evaluation", f"hashFiles: {error}") from None
    if not isinstance(digest := response.get("digest"), str) or not _DIGEST.fullmatch(digest):
        raise ExpressionError("evaluation", "hashFiles: the job helper process sent an invalid response")
    if response.get("has_git_files"):
        trace.record_commit()
    return digest
