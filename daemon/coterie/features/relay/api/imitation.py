"""Rejects statuses and comments that a program or a reader would take for Coterie's own, or for a command.

A job writes with the same account as Coterie, so only the text distinguishes them.
"""

import html
import re
import unicodedata
from typing import Final

import regex

from coterie.features.relay.grant import RelayError
from coterie.forge.command_syntax import parse_command
from coterie.forge.reporting.senders import COMMENT_MARKER

MARKER_PREFIX: Final = COMMENT_MARKER.partition("{")[0].strip()
RESERVED_COMMENT: Final = (
    f"the job's token cannot write or change comments that contain `{MARKER_PREFIX}` or look like Coterie's"
)
_NAME_PREFIX: Final = "coterie:"
_HEADING: Final = re.compile("coterie:(?:jobsfailed|nojob)")
"""The skeleton of the first line of a pull request comment."""
_MARKUP: Final = re.compile(r"<[^<>]*>")
_LINK_TARGET: Final = re.compile(r"\](?:\([^()]*\)|\[[^\[\]]*\])")
_ENTITY: Final = re.compile(r"&#?\w{1,32};?")
"""The length is limited because `html.unescape` raises ValueError for a very long number."""
_IGNORED: Final = regex.compile(r"[\p{Default_Ignorable_Code_Point}]|[^\p{L}\p{N}:]")
_INVISIBLE: Final = regex.compile(r"(?![ \t])[\p{C}\p{Default_Ignorable_Code_Point}]")
_LOOKALIKES: Final = str.maketrans(
    "\u0441\u03c2\u043e\u03bf\u0442\u03c4\u0435\u03b5\u0433\u0456\u03b9\u0131\ua789\u2236\u02d0\u0589",
    "ccootteeriii::::",
)
"""Cyrillic and Greek letters, and punctuation, that resemble the characters of `coterie:`."""


def reject_reserved_name(name: str) -> None:
    """Raise RelayError if the name of a status or check looks like that of a job's result."""
    if _build_skeleton(name).startswith(_NAME_PREFIX):
        raise RelayError(f"names that start with `{_NAME_PREFIX}` are reserved for the results of jobs")


def reject_reserved_comment(body: str) -> None:
    """Raise RelayError if a comment or review has Coterie's marker or heading, or is a command."""
    if parse_command(body) or parse_command(_INVISIBLE.sub("", body)):  # a forge may drop such characters
        raise RelayError("the job's token cannot write `/coterie` commands, which would act as the token's owner")
    text = _ENTITY.sub(lambda match: html.unescape(match[0]), _MARKUP.sub("", body))
    readings = (text, _LINK_TARGET.sub("", text))  # what resembles a link's target may also be displayed
    if MARKER_PREFIX in body or any(_HEADING.search(_build_skeleton(reading)) for reading in readings):
        raise RelayError(RESERVED_COMMENT)


def _build_skeleton(text: str) -> str:
    """Reduce text to the lowercase letters, digits and colons that a reader sees."""
    return str(_IGNORED.sub("", unicodedata.normalize("NFKD", text).lower().translate(_LOOKALIKES)))
