"""Detects trial runs: runs of a work tree that has uncommitted changes."""

import re
import sys
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final

from coterie.cli.render.output import colorize, print_message
from coterie.source.git.changes import find_uncommitted_paths
from coterie.source.outgoing import Outgoing

PATHS_SHOWN_MAX: Final = 5
_PUSH: Final = re.compile(
    r"^[^#\n]*?(?:\bgit[ \t][^\n;&|]{0,300}?(?<![\w-])(?<!stash )push\b"
    r"|/(?:git-auto-commit-action|create-pull-request|add-and-commit|github-push-action"
    r"|actions-gh-pages|github-pages-deploy-action)@)",
    re.MULTILINE,
)
"""A command or a well-known action that pushes the workspace to the remote."""
_CONTINUATION: Final = re.compile(r"\\\r?\n")
_LINE_CHARS_MAX: Final = 1000


def find_trial_changes(root: Path, value_files: Iterable[Path]) -> list[str]:
    """Return the uncommitted paths that a run of the work tree `root` would contain."""
    paths = find_uncommitted_paths(root)
    excluded = Outgoing(root, secret_files=value_files).find_credentials(paths) if paths else {}
    return [path for path in paths if path not in excluded]


def warn_if_workflow_pushes(workflows: Iterable[str], changes: Sequence[str]) -> None:
    """Warn if the source of any workflow pushes, because it could publish the uncommitted `changes`."""
    lines = (line[:_LINE_CHARS_MAX] for text in workflows for line in _CONTINUATION.sub(" ", text).splitlines())
    if not changes or not any(map(_PUSH.match, lines)):
        return
    paths = ", ".join(changes[:PATHS_SHOWN_MAX])
    rest = f" and {len(changes) - PATHS_SHOWN_MAX} more" if len(changes) > PATHS_SHOWN_MAX else ""
    warning = f"this workflow pushes to the remote, and may push your uncommitted changes: {paths}{rest}"
    print_message(f"{colorize('warning:', 'yellow', sys.stderr)} {warning}")
    print_message(f"{colorize('hint:', 'cyan', sys.stderr)} commit them first, or run: git stash --include-untracked")
