"""The commands that people can write in a comment on a pull request."""

import re
from typing import Final, NamedTuple

_COMMAND: Final = re.compile(r"/coterie[ \t]+(?:(rerun|cancel)|(approve)(?:[ \t]+(\S+))?)")


class Command(NamedTuple):
    verb: str
    commit: str = ""


def parse_command(body: str) -> Command | None:
    """Return the command that is the whole comment, or None."""
    match = _COMMAND.fullmatch(body.strip())
    return Command(match[1] or match[2], match[3] or "") if match else None
