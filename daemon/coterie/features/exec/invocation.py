"""What the command and its jobs agree on. Submitted runs contain these names, so they are part of the wire format."""

import json
import posixpath
import re
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from coterie_protocols.errors import UserError

VERSION: Final = 2
"""Of the invocation, and thereby of the job's artifacts and saves. Version 1, of release 0.6.0, lacks the key."""
_KEYS_SINCE_VERSION_2: Final = ("version", "state", "has_stdin")
STEP: Final = "command"
"""The ID of the only job, or of the map."""
INVOCATION_VARIABLE: Final = "COTERIE_EXEC"
SEED_ARTIFACT: Final = "command.seed"
STDIN_ARTIFACT: Final = "command.stdin"
STDIN_MEMBER: Final = "stdin/data"
WARNINGS_OUTPUT: Final = "warnings"
"""The job's output with what the user must know at the end, one warning in each line."""
SINGLE_ARTIFACT: Final = "command.files"
STDOUT_MEMBER: Final = "stdout/data"
"""A batch appends the output of each item that succeeds. The item's result is its offset and its length."""
PLACEHOLDER: Final = re.compile(r"\{(/?)(\.?)\}")


class Invocation(NamedTuple):
    """`directory` is relative to the source tree, and the `outputs` and the `state` are relative to it."""

    arguments: Sequence[str]
    directory: str = "."
    env: Mapping[str, str] = {}
    setup: str = ""
    outputs: Sequence[str] = ()
    retries: int = 0
    timeout_s: float | None = None
    rate: float = 0.0
    has_input_files: bool = False
    state: str = ""
    has_stdin: bool = False

    @property
    def version(self) -> int:
        """The oldest version that can express it, so that as many machines as possible can run it."""
        return 2 if self.state or self.has_stdin else 1

    def encode(self) -> str:
        fields = {"version": self.version, **self._asdict()}
        if self.version == 1:
            for key in _KEYS_SINCE_VERSION_2:
                del fields[key]
        return json.dumps(fields)

    @classmethod
    def decode(cls, text: str) -> "Invocation":
        fields = json.loads(text)
        if fields.pop("version", 1) > VERSION:
            raise UserError("the command was submitted by a newer release of Coterie", "upgrade this machine")
        return cls(**fields)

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
