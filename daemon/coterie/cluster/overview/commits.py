"""Reads the commit and the inputs of a run from its plan."""

import re
from collections.abc import Mapping
from typing import Final, NamedTuple
from urllib.parse import quote

from coterie.cluster.overview.views import CommitView
from coterie.formats.short_names import parse_run_number
from coterie.node.ports.blobs import Blobs
from coterie.source.git.changes import PAYLOAD_COMMITS_MAX
from coterie_protocols.dialects import DIALECTS
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import BadMessage
from coterie_protocols.names import UntrustedOrigin
from coterie_protocols.scheduling.authority.trust import find_untrusted_origin
from coterie_protocols.workflow.blobs.document import decode_inputs_untrusted, decode_trigger_data_untrusted
from coterie_protocols.workflow.events.trigger_filters import get_string_at
from coterie_protocols.workflow.expressions.values import to_text
from coterie_protocols.workflow.model import Json
from coterie_protocols.workflow.planning.static_contexts import SERVER_URL
from coterie_protocols.workflow.run_metadata import RunMetadata

TITLE_CHARS_MAX: Final = 200
_SHA: Final = re.compile(r"[0-9a-f]{40,64}")
_SERVER_URL: Final = re.compile(r"https?://[\w.:\[\]-]{1,256}(?:/[\w.~%/-]{0,256})?", re.ASCII)
"""The submitter chooses the server, so anything else could be a script or contain credentials."""


class ForgeLinks(NamedTuple):
    """Builds the URLs of a repository's pages. Each is empty if the repository is on no known forge."""

    repository_url: str = ""
    pull_request_route: str = ""

    def link_commit(self, sha: str) -> str:
        return f"{self.repository_url}/commit/{sha}" if self.repository_url and _SHA.fullmatch(sha) else ""

    def link_comparison(self, base: str, head: str) -> str:
        is_valid = self.link_commit(base) and self.link_commit(head) and base != head
        return f"{self.repository_url}/compare/{base}...{head}" if is_valid else ""

    def link_pull_request(self, number: int) -> str:
        is_valid = self.repository_url and number > 0
        return f"{self.repository_url}/{self.pull_request_route}/{number}" if is_valid else ""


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
    links: ForgeLinks = ForgeLinks()
    pull_request: int = 0
    before: str = ""
    """The commit at which the branch was before the push."""
    pushed: tuple[CommitView, ...] = ()
    """The commits of the push, newest first. Like the event's payload, this has at most PAYLOAD_COMMITS_MAX."""
    tree: str = ""
    """The ID of the commit's tree, which only the payload of a push has."""
    untrusted: UntrustedOrigin = ""
    """Where the commit, or the pull request that the event is about, comes from if it is not trusted."""
    run_number: int = 0

    @property
    def url(self) -> str:
        return self.links.link_commit(self.head)

    @property
    def pull_request_url(self) -> str:
        return self.links.link_pull_request(self.pull_request)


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
    sha, provenance, links, commits = git.sha, git.provenance, _find_forge(git), payload.get("commits")
    pushed = reversed(commits[-PAYLOAD_COMMITS_MAX:]) if isinstance(commits, list) else ()
    head_branch = get_string_at(payload, "pull_request", "head", "ref")
    return CommitInfo(
        sha,
        _get_subject(title or git.title),
        get_string_at(payload, "pull_request", "head", "sha") or sha,
        author or git.actor,
        git.actor,
        "" if git.ref == f"refs/pull/{head_branch}" else head_branch,  # the default if the event names no branch
        links,
        provenance.pull_request if provenance else 0,  # `coterie submit` invents the number in its payload
        get_string_at(payload, "before")[:TITLE_CHARS_MAX],
        tuple(_describe_commit(commit, links) for commit in pushed if isinstance(commit, dict)),
        get_string_at(payload, "head_commit", "tree_id") if get_string_at(payload, "head_commit", "id") == sha else "",
        find_untrusted_origin("pull_request" if "pull_request" in payload else "push", payload, git),
        parse_run_number(git.run_number),
    )


def read_inputs(blobs: Blobs, plan: Cid) -> dict[str, str] | None:
    """Return the inputs that the jobs get, including defaults, or None if the plan is missing or invalid."""
    try:
        return {name: to_text(value) for name, value in decode_inputs_untrusted(blobs.read_bytes(plan)).items()}
    except (KeyError, OSError, BadMessage):
        return None


def _find_forge(git: RunMetadata) -> ForgeLinks:
    if provenance := git.provenance:
        server, host_type = provenance.server_url, str(provenance.host_type)
    else:
        server, host_type = SERVER_URL if git.origin.startswith("github.com/") else "", "github"
    if host_type not in DIALECTS or not _SERVER_URL.fullmatch(server) or not git.repository:
        return ForgeLinks()
    path = quote(git.repository[:TITLE_CHARS_MAX], errors="replace")
    return ForgeLinks(f"{server.rstrip('/')}/{path}", DIALECTS[host_type].pull_request_route)


def _describe_commit(commit: Mapping[str, Json], links: ForgeLinks) -> CommitView:
    sha, author = get_string_at(commit, "id")[:TITLE_CHARS_MAX], get_string_at(commit, "author", "name")
    return CommitView(sha, _get_subject(get_string_at(commit, "message")), _get_subject(author), links.link_commit(sha))


def _get_subject(message: str) -> str:
    return message.strip().partition("\n")[0][:TITLE_CHARS_MAX]
