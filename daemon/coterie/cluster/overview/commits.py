"""Reads the commit of a run from its plan."""

from typing import Final, NamedTuple

from coterie.ports.blobs import Blobs
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import BadMessage
from coterie_protocols.workflow.document import decode_cause_untrusted
from coterie_protocols.workflow.trigger_filters import text_at

TITLE_CHARS_MAX: Final = 200


class AboutCommit(NamedTuple):
    """A commit's SHA, and its subject line or pull request title. Unknown fields are empty."""

    sha: str = ""
    title: str = ""


def commit_in(blobs: Blobs, plan: Cid) -> AboutCommit:
    """Read the commit from a plan blob. Return an empty result if the plan is missing or invalid."""
    try:
        git, payload = decode_cause_untrusted(blobs.content(plan))
    except (KeyError, OSError, BadMessage):
        return AboutCommit()
    title = text_at(payload, "pull_request", "title") or text_at(payload, "head_commit", "message")
    return AboutCommit(git.get("sha", ""), title.strip().partition("\n")[0][:TITLE_CHARS_MAX])
