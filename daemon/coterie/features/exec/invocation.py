"""What the command and its jobs agree on. Submitted runs contain these names, so they are part of the wire format."""

import posixpath
import re
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

STEP: Final = "command"
"""The ID of the only job, or of the map."""
INVOCATION_VARIABLE: Final = "COTERIE_EXEC"
SEED_ARTIFACT: Final = "command.seed"
SINGLE_ARTIFACT: Final = "command.files"
STDOUT_MEMBER: Final = "stdout/data"
"""A batch appends the output of each item that succeeds. The item's result is its offset and its length."""
FILES_DIR: Final = "files"
FIRST_LINE: Final = "The command's standard error follows."
LAST_LINE: Final = "The command has ended."
PLACEHOLDER: Final = re.compile(r"\{(/?)(\.?)\}")


class Invocation(NamedTuple):
    """`directory` is relative to the source tree, and the `outputs` are relative to it."""

    arguments: Sequence[str]
    directory: str = "."
    env: Mapping[str, str] = {}
    setup: str = ""
    outputs: Sequence[str] = ()
    retries: int = 0
    timeout_s: float | None = None
    rate: float = 0.0
    has_input_files: bool = False

    def fill(self, item: str) -> list[str]:
        """Return the arguments for an item. There is one pass, so that a placeholder in the item stays text."""
        if not any(map(PLACEHOLDER.search, self.arguments)):
            return [*self.arguments, item]

        def substitute(match: re.Match[str]) -> str:
            text = posixpath.basename(item) if match[1] else item
            return re.sub(r"\.[^/.]*\Z", "", text) if match[2] else text

        return [PLACEHOLDER.sub(substitute, argument) for argument in self.arguments]


def name_inputs(batch: str) -> str:
    return f"inputs-{batch}"


def name_workflow_file(name: str) -> str:
    return f"exec/{name or '_'}.yml"
