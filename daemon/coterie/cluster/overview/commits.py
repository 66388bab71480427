"""Reads from a run's plan which commit it is about."""

from typing import Final, NamedTuple

from coterie.ports.blobs import Blobs
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import BadMessage
from coterie_protocols.workflow.document import decode_cause_untrusted
from coterie_protocols.workflow.trigger_filters import text_at

TITLE_CHARS_MAX: Final = 200


class AboutCommit(NamedTuple):
    """Its id, and the first line of its message or the title of its pull request; empty where not known."""

    sha: str = ""
    title: str = ""


def commit_in(blobs: Blobs, plan: Cid) -> AboutCommit:
    """Reads it from the plan."""
    try:
        git, payload = decode_cause_untrusted(blobs.content(plan))
    except (KeyError, OSError, BadMessage):
        return AboutCommit()
    title = text_at(payload, "pull_request", "title") or text_at(payload, "head_commit", "message")
    return AboutCommit(git.get("sha", ""), title.strip().partition("\n")[0][:TITLE_CHARS_MAX])
