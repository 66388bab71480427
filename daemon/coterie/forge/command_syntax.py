"""The commands that people can write in a comment on a pull request."""

import re
from typing import Final, NamedTuple

_COMMAND: Final = re.compile(r"/coterie[ \t]+(?:(approve)[ \t]+(\S+)|([A-Za-z-]{1,20}))")


class Command(NamedTuple):
    verb: str
    commit: str = ""


def parse_command(body: str) -> Command | None:
    """Return the command that is the whole comment, or None. Its verb may be unknown, which deserves a reply."""
    match = _COMMAND.fullmatch(body.strip())
    return Command(match[1] or match[3], match[2] or "") if match else None
