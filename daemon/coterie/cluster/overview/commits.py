"""Reads the commit of a run from its plan."""

from typing import Final, NamedTuple

from coterie.ports.blobs import Blobs
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import BadMessage
from coterie_protocols.workflow.document import decode_trigger_data_untrusted
from coterie_protocols.workflow.trigger_filters import get_string_at

TITLE_CHARS_MAX: Final = 200


class CommitInfo(NamedTuple):
    """A commit's SHA, and its subject line or pull request title. Unknown fields are empty.

    `head` is the commit that `author` pushed. It differs from `sha` for a pull request, whose merge commit runs.
    """

    sha: str = ""
    title: str = ""
    head: str = ""
    author: str = ""
    actor: str = ""
    """The person who pushed, or who otherwise started the run."""
    head_branch: str = ""
    """The source branch of a pull request."""


def read_commit(blobs: Blobs, plan: Cid) -> CommitInfo:
    """Read the commit from a plan blob. Return an empty result if the plan is missing or invalid."""
    try:
        git, payload = decode_trigger_data_untrusted(blobs.read_bytes(plan))
    except (KeyError, OSError, BadMessage):
        return CommitInfo()
    title = get_string_at(payload, "pull_request", "title") or get_string_at(payload, "head_commit", "message")
    author = get_string_at(payload, "pull_request", "user", "login") or get_string_at(
        payload, "head_commit", "author", "name"
    )
    sha = git.sha
    return CommitInfo(
        sha,
        (title or git.title).strip().partition("\n")[0][:TITLE_CHARS_MAX],
        get_string_at(payload, "pull_request", "head", "sha") or sha,
        author or git.actor,
        git.actor,
        get_string_at(payload, "pull_request", "head", "ref"),
    )
