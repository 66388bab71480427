"""Computes `hashFiles`: SHA-256 over the SHA-256 digests of the files, in the order of @actions/glob.

Source: actions/runner, src/Misc/expressionFunc/hashFiles.
"""

import hashlib
import os
import stat
from collections.abc import Sequence
from typing import Final

from coterie.actions.runner.files.file_patterns import BadFilePattern, FilePatterns
from coterie_protocols.errors import UserError

FILES_MAX: Final = 200_000
_FOLLOW: Final = "--follow-symbolic-links"


def run(workspace: str, home: str, arguments: Sequence[str]) -> dict[str, str | bool]:
    """Return the `digest` of the matching files under `workspace`, or "" if none match. Raise UserError or OSError."""
    follow = bool(arguments) and arguments[0].lower() == _FOLLOW
    try:
        patterns = FilePatterns("\n".join(arguments[follow:]), workspace, home)
    except BadFilePattern as error:
        raise UserError(str(error)) from None
    total, count, has_git_files = hashlib.sha256(), 0, False
    for match in patterns.find(follow=follow, within=workspace):
        if not stat.S_ISREG(os.stat(match.path).st_mode):  # pipes and devices could be read forever
            continue
        count += 1
        has_git_files |= "/.git/" in str(match.path)
        if count > FILES_MAX:
            raise UserError(f"more than {FILES_MAX} files")
        with open(match.path, "rb") as file:
            total.update(hashlib.file_digest(file, "sha256").digest())
    return {"digest": total.hexdigest() if count else "", "has_git_files": has_git_files}
