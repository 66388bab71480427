"""Recognizes the steps that Coterie generates for commands and Python workflows."""

from typing import Final

RUN_MODULE: Final = 'exec "$COTERIE_PYTHON" -P -m'
"""Starts the script of each such step. A module's name follows."""
FIRST_LINE: Final = "The command's standard error follows."
LAST_LINE: Final = "The command has ended."
MARKER_LINES: Final = frozenset({FIRST_LINE, LAST_LINE, "::stop-commands::***", "::***::"})
"""They surround what a command has written to the log, and never explain a failure."""
EXECUTOR_INPUT: Final = "executor"
"""The input of the step in which a pilot runs its items."""
JOBS_INPUT: Final = "jobs"
"""Another input of that step: the most items that can run at once in the whole list."""


def is_generated_script(script: str) -> bool:
    return script.startswith(RUN_MODULE)
