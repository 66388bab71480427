"""Tells whether Git has failed because the project's repository did not travel.

A pipeline, or `$(git describe)` in a Makefile, goes on without Git's output. Git's own trace shows the failure,
whichever program has started it. See https://git-scm.com/docs/api-trace2.
"""

import os
import re
from functools import cache
from pathlib import Path
from typing import Final

from coterie.formats.submitter import SUBMITTER_VARIABLE, Submitter

MISSING_REPOSITORY: Final = "Git was run, but the repository does not travel"
_TRACE_FILE: Final = ".coterie-git-trace"
_FAILURE: Final = re.compile(rb"error not a git repository", re.IGNORECASE)


@cache
def _is_repository_missing() -> bool:
    return SUBMITTER_VARIABLE in os.environ and Submitter.decode(os.environ[SUBMITTER_VARIABLE]).keeps_repository


def build_trace_variables(temporary: Path) -> dict[str, str]:
    """Return the variables that make Git write its trace into that directory."""
    return {"GIT_TRACE2": str(temporary / _TRACE_FILE), "GIT_TRACE2_BRIEF": "1"} if _is_repository_missing() else {}


def take_git_failure(temporary: Path) -> bool:
    """Return whether there was one since the last call. Raise OSError."""
    if not _is_repository_missing() or not (trace := temporary / _TRACE_FILE).is_file():
        return False
    with trace.open("rb") as lines:
        trace.unlink()
        return any(map(_FAILURE.match, lines))
