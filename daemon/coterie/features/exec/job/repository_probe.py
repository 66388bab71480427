"""Tells whether Git has failed because the project's repository did not travel.

A pipeline, or `$(git describe)` in a Makefile, goes on without Git's output. Git's own trace shows the failure,
whichever program has started it. See https://git-scm.com/docs/api-trace2.
"""

import os
import re
from pathlib import Path
from typing import Final

from coterie.features.exec.invocation import Invocation

PROBLEM: Final = "Git was run, but the repository does not travel"
_TRACE_FILE: Final = ".coterie-git-trace"
_FAILURE: Final = re.compile(rb"error not a git repository", re.IGNORECASE)


class RepositoryProbe:
    """Serves the tries whose TMPDIR is `temporary`."""

    def __init__(self, invocation: Invocation, temporary: Path) -> None:
        self._invocation = invocation
        self._trace = temporary / _TRACE_FILE

    @property
    def variables(self) -> dict[str, str]:
        return {"GIT_TRACE2": str(self._trace), "GIT_TRACE2_BRIEF": "1"} if self._invocation.lacks_repository else {}

    def has_git_failed(self) -> bool:
        if not self._invocation.lacks_repository or not self._trace.is_file():
            return False
        with self._trace.open("rb") as lines:
            self._trace.unlink()
            return any(map(_FAILURE.match, lines))

    @property
    def advice(self) -> str:
        remedy = "pass its output in --env"
        if self._invocation.may_apply:
            remedy = "add --apply, which sends its history to every machine"
        git_dir = os.path.relpath("/.git", f"/{self._invocation.directory}")
        return f"{remedy}; if that is not needed, add --exclude {git_dir}"
