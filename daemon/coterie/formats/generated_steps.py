"""Recognizes the steps that Coterie generates for commands and Python workflows."""

import hashlib
import os
from pathlib import Path
from typing import Final

RUN_MODULE: Final = 'exec "$COTERIE_PYTHON" -P -m'
"""Starts the script of each such step. A module's name follows."""
CHECK_NAME: Final = "machine-check"
"""The name of the command with which `peer add` and `peer upgrade` test a machine."""
FIRST_LINE: Final = "The command's standard error follows."
LAST_LINE: Final = "The command has ended."
MARKER_LINES: Final = frozenset({FIRST_LINE, LAST_LINE, "::stop-commands::***", "::***::"})
"""They surround what a command has written to the log, and never explain a failure."""
EXECUTOR_INPUT: Final = "executor"
"""The input of the step in which a pilot runs its items."""
PROJECT_VARIABLE: Final = "COTERIE_PROJECT"
"""A generated job with this variable gets its project's `~/.cache`. Earlier releases ignore it, unlike a label."""
NO_DEPENDENCIES: Final = "--no-deps"
"""A line among requirements that are complete. pip takes it only as an argument."""
PACKAGES_COMMAND: Final = f"{RUN_MODULE} coterie.engine.distributed.packages"
PACKAGES_DIR: Final = ".coterie-packages"
"""The environment of a Python workflow's requirements, in the job's home."""
LOGIN_SECRET: Final = "COTERIE_INDEX_LOGIN"
"""The secret that has the logins of package indexes, as URLs with white space between them."""
SERIAL_INPUT: Final = "serial"
"""Is `true` if a list never has two items at the same time."""
JOBS_INPUT: Final = "jobs"
"""An input of a pilot's step: the most items that can run at once in the whole list."""
LANES_OUTPUT: Final = "lanes"
"""The output with that number of a job that has computed a list. It is empty if there is nothing to dispatch."""


def is_generated_script(script: str) -> bool:
    return script.startswith(RUN_MODULE)


def name_project(tree: Path) -> str:
    """Return the value of PROJECT_VARIABLE, which does not show the path to other machines."""
    return hashlib.sha256(os.fsencode(tree.resolve())).hexdigest()[:16]
