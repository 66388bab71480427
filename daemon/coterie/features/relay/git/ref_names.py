"""The ref names that the relay forwards. Sources: git-check-ref-format(1) and gitrevisions(7)."""

import re
from typing import Final
from urllib.parse import unquote

from coterie.features.relay.grant import RelayError
from coterie_protocols.formats.commit_ids import COMMIT_ID

BRANCH: Final = "refs/heads/"
TAG: Final = "refs/tags/"
NAME_BYTES_MAX: Final = 1024
_MALFORMED: Final = re.compile(
    r"[\x00-\x20\x7f~^:?*\[\\\ud800-\udfff]|\.\.|@\{|(?:^|/)(?:[./]|\Z)|\.lock(?:/|\Z)|\.\Z|^@\Z"
)
_AMBIGUOUS: Final = re.compile(
    rf"(?:refs|heads|tags|pull/\d+)/.*|-.*|\s.*|.*\s|(?:[A-Z]+_)?HEAD|(?i:{COMMIT_ID})", re.DOTALL
)
"""Valid names that a forge may trim, or read as another ref, a commit ID or an option."""


def is_valid_ref(ref: str) -> bool:
    """Return whether git accepts a ref's name, and it has no dot segment even if a proxy decodes a URL twice."""
    has_dot_segment = not {".", ".."}.isdisjoint(re.split(r"[/\\]", unquote(ref)))
    return not has_dot_segment and not _MALFORMED.search(ref) and len(ref.encode()) <= NAME_BYTES_MAX


def is_plain_name(name: str) -> bool:
    """Return whether the short name of a branch or tag has only one meaning to a forge."""
    return is_valid_ref(name) and not _AMBIGUOUS.fullmatch(name)


def resembles_commit(name: str) -> bool:
    """Return whether git reads a name as an abbreviated commit ID once no ref has that name."""
    return re.fullmatch(r"(?:.*-g)?[0-9a-fA-F]{4,}", name) is not None


def require_plain_name(name: str, kind: str) -> str:
    """Return the short name of a branch or tag. Raise RelayError unless it is plain."""
    if not is_plain_name(name):
        raise RelayError(
            f"the job's token cannot use {name[:200]!r} as the name of a {kind}: it is invalid, or the forge could "
            "read it as another ref or a commit; choose another name",
            422,
        )
    return name


def find_own_branch(head: str, full_name: str) -> str | None:
    """Return the name in `[OWNER[/REPOSITORY]:]NAME`, or None if the prefix may refer to another repository."""
    prefix, separator, name = head.rpartition(":")
    owner, _, repository = full_name.lower().partition("/")
    is_own = not separator or prefix.lower() in (owner, f"{owner}/{repository}", f"{owner}:{repository}")
    return name if is_own else None
