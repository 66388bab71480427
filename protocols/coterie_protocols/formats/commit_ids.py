"""Recognizes the full IDs of Git commits."""

import re
from typing import Final

COMMIT_ID: Final = "(?:[0-9a-f]{64}|[0-9a-f]{40})"
"""A regular expression for a SHA-256 or SHA-1 ID as Git prints it."""
_COMMIT_ID: Final = re.compile(COMMIT_ID)


def is_commit_id(text: str) -> bool:
    return _COMMIT_ID.fullmatch(text) is not None
