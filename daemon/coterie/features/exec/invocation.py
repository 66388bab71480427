"""What the command and its jobs agree on. Submitted runs contain these names, so they are part of the wire format."""

import json
import os
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from coterie_protocols.errors import UserError

VERSION: Final = 3
"""Of the invocation, and thereby of the job's artifacts and saves. A new field with a default needs no new version."""
STEP: Final = "command"
"""The ID of the only job, or of the map."""
INVOCATION_VARIABLE: Final = "COTERIE_EXEC"
SEED_ARTIFACT: Final = "command.seed"
OUTPUT_SEED_ARTIFACT: Final = "command.output-seed"
STDIN_ARTIFACT: Final = "command.stdin"
BASE_ARTIFACT: Final = "command.base"
CHANGE_FILE: Final = ".coterie-change.zip"
"""The name under which a try's change is among its files."""
STDIN_MEMBER: Final = "stdin/data"
SINGLE_ARTIFACT: Final = "command.files"
LEFT_ARTIFACT: Final = "command.left"
LEFT_FILES: Final = 73
"""The exit code of a command that has changed files which do not come back. It is EX_CANTCREAT."""
STDOUT_MEMBER: Final = "stdout/data"
TRIES_DIR: Final = ".coterie-tries"
"""Has the standard output of one command without state, in a file that is named after the number of the try.

It is in RUNNER_TEMP, where the daemon reads it, and hidden because the command can use that directory too.
"""
STARTED_FILE: Final = ".coterie-started"
"""Is created in RUNNER_TEMP before a command with checked secrets starts, so its time shows what that has changed."""
REVEAL_ADVICE: Final = (
    "only the submitting machine can read that result; if it is meant to contain the secret, add --reveal-secret NAME"
)
REQUIREMENTS_FILE: Final = ".coterie-requirements.txt"
"""In the root of the source tree. Pins with hashes would not fit in the invocation."""
INPUTS_FILE: Final = ".coterie-inputs"
"""Can be in the root of an observed source tree, and names the files that are not watched, each followed by NUL."""


class Invocation(NamedTuple):
    """`directory` is relative to the source tree, and the `outputs` and the `state` are relative to it."""

    arguments: Sequence[str]
    directory: str = "."
    env: Mapping[str, str] = {}
    setup: str = ""
    outputs: Sequence[str] = ()
    retries: int = 0
    timeout_s: float | None = None
    has_input_files: bool = False
    state: str = ""
    has_stdin: bool = False
    """In a list, each item's file is its standard input."""
    has_rows: bool = False
    has_requirements: bool = False
    aliases: Mapping[str, str] = {}
    """The paths in items that lead to an output directory on the user's machine, each with the directory's name."""
    has_changes: bool = False
    """Whether each try starts from a clean tree, and returns what it has changed."""
    has_repository: bool = False
    secrets: Sequence[str] = ()
    """The variables whose values a change must not add."""
    has_baseline: bool = False
    """Whether the result says what the output directories had at the start. Lists and schedules have none."""
    has_output_seed: bool = False
    is_state_named: bool = False
    can_add: bool = False
    has_basic_placeholders: bool = False
    """Whether `{#}` and `{//}` are text, as in a schedule that was converted from batches."""
    discard: Sequence[str] = ()
    may_apply: bool = False
    """Whether `--apply` could be added to the other options."""
    is_applied: bool = False
    included: Sequence[str] = ()
    """With `--apply`, patterns relative to the source tree for the new files that return even if Git ignores them."""
    has_unsent_input: bool = False
    """Whether the caller had standard input, which the command would miss if it read its own."""
    is_observed: bool = False
    """Whether a list reports which source files its set-up and its tries have opened. It must have no groups."""
    version: int = VERSION

    @property
    def is_strict(self) -> bool:
        """Whether it fails instead of losing files. A command that 0.7.0 has submitted must keep succeeding."""
        return self.version >= 3

    @property
    def covered(self) -> list[str]:
        """The output directories and the state, relative to the source tree."""
        return [os.path.normpath(f"{self.directory}/{name}") for name in (*self.outputs, self.state) if name]

    @property
    def has_set_up(self) -> bool:
        return bool(self.setup) or self.has_requirements

    def encode(self) -> str:
        return json.dumps(self._asdict())

    @classmethod
    def decode(cls, text: str) -> "Invocation":
        fields = {"version": 1, **json.loads(text)}
        if fields["version"] > VERSION:
            raise UserError("the command was submitted by a newer release of Coterie", "upgrade this machine")
        return cls(**{name: fields[name] for name in cls._fields if name in fields})


def name_workflow_file(name: str) -> str:
    return f"exec/{name or '_'}.yml"
